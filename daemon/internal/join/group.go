// SPDX-License-Identifier: Apache-2.0

package join

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/settings"
)

// group is the machines that the setting join names. That is a list, whose first machine is the
// founder, or one DNS name, whose lowest address is the founder.
type group struct {
	addresses   []string // the founder's first
	isName      bool     // they are those of a DNS name
	derivedHost string   // of this machine, if its settings have none
}

func (g group) founder() string { return g.addresses[0] }

// resolved returns the addresses that must be the same on every machine.
func (g group) resolved() []string {
	if !g.isName {
		return nil
	}
	return g.addresses
}

// network is how a machine finds addresses. Tests replace it.
type network struct {
	resolve  func(ctx context.Context, address string) []netip.AddrPort // none if the lookup fails
	source   func(to string) string                                     // see listen.SourceAddressTo
	hostname func() (string, error)
}

var systemNetwork = network{resolve: resolve, source: listen.SourceAddressTo, hostname: os.Hostname}

func resolve(ctx context.Context, address string) (found []netip.AddrPort) {
	for _, text := range listen.ResolveAll(ctx, []string{address}, net.DefaultResolver.LookupHost) {
		if each, err := netip.ParseAddrPort(text); err == nil {
			found = append(found, each)
		}
	}
	return found
}

// findGroup resolves the setting join as far as that is necessary.
func (j *Joiner) findGroup(ctx context.Context, join []string) (g group, err error) {
	c := j.settings.Config()
	g.addresses = join
	if _, err := netip.ParseAddrPort(join[0]); err != nil && len(join) == 1 {
		resolved := oneFamily(j.network.resolve(ctx, join[0]), c.Advertise)
		g.isName = c.Voters > 0 || len(resolved) > 1
		if g.isName {
			g.addresses = resolved
		}
	}
	if len(g.addresses) == 0 {
		return g, fmt.Errorf("the name in join, %s, has no address", join[0])
	}
	if lacksAddress(c) {
		g.derivedHost, err = j.network.deriveHost(ctx, g.addresses)
	}
	return g, err
}

// oneFamily returns the addresses of a name in order. A machine may have one of each family and must
// not count twice, so those of IPv6 count only if there are no others, or this machine advertises one.
func oneFamily(all []netip.AddrPort, advertise string) (addresses []string) {
	own, _ := netip.ParseAddr(settings.TrimBrackets(advertise)) // a name is in no family
	wants4 := !own.Is6() && slices.ContainsFunc(all, func(a netip.AddrPort) bool { return a.Addr().Is4() })
	for _, a := range slices.Compact(slices.SortedFunc(slices.Values(all), netip.AddrPort.Compare)) {
		if a.Addr().Is4() == wants4 {
			addresses = append(addresses, a.String())
		}
	}
	return addresses
}

// lacksAddress reports whether the settings leave open where other members reach this one.
func lacksAddress(c *settings.Config) bool { return c.Advertise == "" && c.ListenPeer == "" }

// deriveHost returns the address of this machine that is among the given ones, or else the one from
// which it reaches them. Loopback counts last, because Debian resolves a machine's own name to it.
func (n network) deriveHost(ctx context.Context, addresses []string) (string, error) {
	var routed, loopback string
	for _, address := range addresses {
		for _, to := range n.resolve(ctx, address) {
			switch from := n.source(to.Addr().String()); {
			case to.Addr().IsLoopback():
				loopback = cmp.Or(loopback, from)
			case from == to.Addr().String():
				return from, nil
			default:
				routed = cmp.Or(routed, from)
			}
		}
	}
	if host := cmp.Or(routed, loopback); host != "" {
		return host, nil
	}
	return "", fmt.Errorf("this machine has no route to %s, from which it would derive its own address",
		strings.Join(addresses, ","))
}

// DeriveHost is called at the start of a member. If its settings are those of a machine that derives its
// address, it records one: unless the member has one already, which this machine still has. So it covers
// a member that init or a restore has created, and a machine whose address has changed.
func (j *Joiner) DeriveHost(ctx context.Context) error {
	c, recorded := j.settings.Config(), j.dir.Advertise()
	if !lacksAddress(c) {
		return nil
	}
	to, err := credential.ReadJoin(c)
	if err != nil || to.Cluster == nil || recorded != "" && !j.network.hasLost(recorded) { // a member starts without its token
		return nil
	}
	g, err := j.findGroup(ctx, to.Addresses)
	if err != nil {
		j.log.Warn("cannot derive this member's address; set advertise, or restart cleatd once the cause is gone", "cause", err)
		return nil
	}
	return j.dir.SetAdvertise(g.derivedHost)
}

// hasLost reports whether host is an IP address that this machine does not have.
func (n network) hasLost(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && !ip.IsLoopback() && n.source(host) != host
}

// IsAloneInJoin reports whether the setting join names no machine but this one.
func (j *Joiner) IsAloneInJoin(ctx context.Context, join []string) bool {
	g, err := j.findGroup(ctx, join)
	return err == nil && len(g.addresses) == 1 && j.ownAddress(ctx, g) == g.founder()
}

// advertisedIn returns the host at which the group reaches this machine, or "".
func (j *Joiner) advertisedIn(g group) string {
	return cmp.Or(j.settings.Config().Advertise, g.derivedHost)
}

// ownAddress returns this machine's address as the group has it. If it is none of the group, that is
// the address of its peer listener.
//
// A list is compared with the setting advertise as text, because the DNS may still give another
// machine's name the address that this one has now, as in Kubernetes.
func (j *Joiner) ownAddress(ctx context.Context, g group) string {
	own := cmp.Or(j.listeners.PeerAddress(), j.settings.Config().PeerAddress(j.advertisedIn(g)))
	if _, port, err := net.SplitHostPort(own); err == nil && g.derivedHost != "" {
		own = net.JoinHostPort(g.derivedHost, port)
	}
	if slices.Contains(g.addresses, own) || !g.isName && j.settings.Config().Advertise != "" {
		return own
	}
	return cmp.Or(j.network.findOwn(ctx, g.addresses, own), own)
}

// findOwn returns the first of the addresses that resolves to own, or "". The machine's own name
// counts too if it resolves to loopback. A name that several machines share is nobody's, or each of them
// would take itself for the founder.
func (n network) findOwn(ctx context.Context, addresses []string, own string) string {
	ours := n.resolve(ctx, own)
	hostname, _ := n.hostname() // without one, no name matches
	for _, address := range addresses {
		host, _, _ := net.SplitHostPort(address) // the settings have checked it
		isOwnName := hostname != "" && strings.EqualFold(firstLabel(host), firstLabel(hostname))
		isOurs := func(a netip.AddrPort) bool {
			samePort := len(ours) > 0 && a.Port() == ours[0].Port()
			return slices.Contains(ours, a) || isOwnName && a.Addr().IsLoopback() && samePort
		}
		resolved := n.resolve(ctx, address)
		if slices.ContainsFunc(resolved, isOurs) && len(oneFamily(resolved, "")) == 1 {
			return address
		}
	}
	return ""
}

func firstLabel(name string) string {
	label, _, _ := strings.Cut(name, ".")
	return label
}
