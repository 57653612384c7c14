// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"maps"
	"math/big"
	"regexp"
	"slices"
	"strings"

	"github.com/cleatd/cleat/pki/internal/profile"
)

// findRevocable returns the certificates that a request selects. Listeners accept
// whatever the CA's key has signed, so these need not be in the ledger.
func (g *Registry) findRevocable(ctx context.Context, r RevokeRequest) ([]IssuedCertificate, error) {
	if len(r.DER) > 0 {
		return g.findSigned(ctx, r.DER)
	}
	which := strings.TrimSpace(r.Which)
	if !r.Unrecorded {
		return g.Find(ctx, which)
	}
	serial := parseExactSerial(which)
	if serial == nil {
		return nil, fmt.Errorf("%w: %s is not a serial number: write it in decimal, or in hexadecimal after 0x or with colons", ErrCertificateUnknown, profile.QuoteName(which))
	}
	recorded, _, err := g.Lookup(ctx, serial)
	if err != nil {
		return nil, err
	}
	if recorded != nil {
		return g.Find(ctx, serial.String())
	}
	revoked, err := g.listRevocations(ctx)
	return []IssuedCertificate{g.unrecordedCertificate(serial, revoked[serial.String()])}, err
}

// exactSerial matches serial numbers that have one reading and do not look like a name.
var exactSerial = regexp.MustCompile(`(?i)^([0-9]+|0x[0-9a-f]+|[0-9a-f]{2}(:[0-9a-f]{2})+)$`)

// parseExactSerial returns nil for other texts.
func parseExactSerial(text string) *big.Int {
	serials := parseSerial(text)
	if len(serials) == 0 || !exactSerial.MatchString(text) {
		return nil
	}
	serial, _ := new(big.Int).SetString(serials[0], 10) // decimal if it can be
	return serial
}

// unrecordedCertificate stands for whichever certificate has the serial number.
func (g *Registry) unrecordedCertificate(serial *big.Int, revoked *Revocation) IssuedCertificate {
	leaf := &x509.Certificate{SerialNumber: serial, NotAfter: g.ca.Issuers()[0].Certificate.NotAfter}
	return IssuedCertificate{Certificate: leaf, Revoked: revoked, unrecorded: true}
}

// ListUnrecorded returns the revoked serial numbers that have no certificate in the
// ledger: all for "", else the one that which names.
func (g *Registry) ListUnrecorded(ctx context.Context, which string) ([]IssuedCertificate, error) {
	revoked, err := g.listRevocations(ctx)
	if err != nil {
		return nil, err
	}
	var out []IssuedCertificate
	wanted := parseSerial(strings.TrimSpace(which))
	wanted = wanted[:min(len(wanted), 1)] // digits alone are decimal
	for _, text := range slices.Sorted(maps.Keys(revoked)) {
		serial := parseExactSerial(text)
		if serial == nil || revocationExpiry(revoked[text].record) != 0 || which != "" && !slices.Contains(wanted, text) {
			continue
		}
		recorded, _, err := g.Lookup(ctx, serial)
		if err != nil {
			return nil, err
		}
		if recorded == nil {
			out = append(out, g.unrecordedCertificate(serial, revoked[text]))
		}
	}
	return out, nil
}

func (g *Registry) findSigned(ctx context.Context, der []byte) ([]IssuedCertificate, error) {
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCertificateUnknown, err)
	}
	recorded, _, err := g.Lookup(ctx, leaf.SerialNumber)
	if err != nil {
		return nil, err
	}
	if !g.ca.Signed(leaf) && !bytes.Equal(recorded, der) { // one of a dropped generation may have valid renewals
		return nil, fmt.Errorf("%w: the cluster's CA has not signed certificate %s of %s; cleatctl ca rotate replaces the CA's own, and outside ones need trusted-ca-file", ErrCertificateUnknown, leaf.SerialNumber, profile.QuoteName(leaf.Subject.CommonName))
	}
	revoked, err := g.listRevocations(ctx)
	if err != nil {
		return nil, err
	}
	i, err := issuedCertificate(leaf.SerialNumber.String(), der, revoked)
	i.unrecorded, i.mustRecord = !bytes.Equal(recorded, der), recorded == nil
	return []IssuedCertificate{i}, err
}
