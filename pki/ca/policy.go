// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// Policy limits what ACME may do.
type Policy struct {
	Names Names          // for which certificates may be issued
	Allow []netip.Prefix // validation may connect there though they are loopback or link-local
	Deny  []netip.Prefix // validation must not connect there; overrides Allow
}

// Names is a set of names, addresses and networks. The zero value is empty.
type Names struct {
	exact    []string
	suffixes []string // such as .example.internal: every name below it
	networks []netip.Prefix
}

// ErrNames means that a text is not a name, an address or a network.
var ErrNames = errors.New("ca: not a name, a name with *. before it, an address or a network")

// ParseNames parses a list of host names, wildcards such as *.example.internal
// (names below it, at any depth), addresses and networks. The error is ErrNames.
func ParseNames(list []string) (Names, error) {
	var n Names
	for _, text := range list {
		name := strings.ToLower(strings.TrimSuffix(strings.TrimSpace(text), "."))
		if network, err := parseNetwork(name); err == nil {
			n.networks = append(n.networks, network)
			continue
		}
		base, wild := strings.CutPrefix(name, "*.")
		if err := pki.CheckHosts(base); err != nil {
			return Names{}, fmt.Errorf("%w: %q", ErrNames, text)
		}
		if wild {
			n.suffixes = append(n.suffixes, "."+base)
		} else {
			n.exact = append(n.exact, base)
		}
	}
	return n, nil
}

// ParseNetworks parses a list of networks and addresses. The error is ErrNames.
func ParseNetworks(list []string) ([]netip.Prefix, error) {
	var out []netip.Prefix
	for _, text := range list {
		network, err := parseNetwork(strings.TrimSpace(text))
		if err != nil {
			return nil, fmt.Errorf("%w: %q is not a network such as 10.0.0.0/8", ErrNames, text)
		}
		out = append(out, network)
	}
	return out, nil
}

func parseNetwork(text string) (netip.Prefix, error) {
	if address, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil {
		address = address.Unmap().WithZone("")
		return netip.PrefixFrom(address, address.BitLen()), nil
	}
	network, err := netip.ParsePrefix(text)
	return network.Masked(), err
}

func (n Names) empty() bool { return len(n.exact)+len(n.suffixes)+len(n.networks) == 0 }

func (n Names) allowed(name string) bool {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if address, err := netip.ParseAddr(name); err == nil {
		return containsAddress(n.networks, address)
	}
	return slices.Contains(n.exact, name) ||
		slices.ContainsFunc(n.suffixes, func(end string) bool { return strings.HasSuffix(name, end) && len(name) > len(end) })
}

// check checks all names in a certificate, including kinds that no server
// certificate has.
func (n Names) check(leaf *x509.Certificate) error {
	if len(leaf.EmailAddresses)+len(leaf.URIs) != 0 {
		return fmt.Errorf("%w: a server certificate has DNS names and addresses only", pki.ErrName)
	}
	names := profile.Hosts(leaf.DNSNames, leaf.IPAddresses)
	if leaf.Subject.CommonName != "" {
		names = append(names, leaf.Subject.CommonName)
	}
	for _, name := range names {
		if !n.allowed(name) {
			return fmt.Errorf("%w: the setting acme-names does not allow %q", pki.ErrName, name)
		}
	}
	return nil
}

func containsAddress(networks []netip.Prefix, address netip.Addr) bool {
	address = address.Unmap().WithZone("")
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(address) })
}

// checkRenewal refuses to renew an ACME certificate if the policy does not allow its
// names any more, or a member has taken one of them.
func (s *Server) checkRenewal(ctx context.Context, held *x509.Certificate) error {
	if !pki.IssuedByACME(held) {
		return nil
	}
	if err := s.currentPolicy().Names.check(held); err != nil {
		return err
	}
	members, err := s.authority.MemberNames(ctx)
	if err != nil {
		return err
	}
	return members.CheckCertificate(held)
}
