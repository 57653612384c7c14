// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
)

// group is the machines that the setting join names. That is a list, whose first machine is the
// founder, or one DNS name, whose lowest address is the founder.
type group struct {
	addresses   []string // the founder's first
	isName      bool     // they are those of a DNS name
	derivedHost string   // of this machine, if its settings have none

	listsDerivedHost bool // an address resolves to it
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
		g.derivedHost, g.listsDerivedHost, err = j.network.deriveHost(ctx, g.addresses)
	}
	return g, err
}

// oneFamily returns the addresses of a name in order. A machine may have one of each family and must
// not count twice, so those of IPv6 count only if there are no others, or this machine advertises one.
// Loopback, which /etc/hosts may add to a machine's own name, counts only if there is nothing else.
func oneFamily(all []netip.AddrPort, advertise string) (addresses []string) {
	if others := slices.DeleteFunc(slices.Clone(all), func(a netip.AddrPort) bool { return a.Addr().IsLoopback() }); len(others) > 0 {
		all = others
	}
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
// which it reaches them. That is loopback only if all of them are: Debian resolves a machine's own name
// to loopback, also while its link is down.
func (n network) deriveHost(ctx context.Context, addresses []string) (host string, isListed bool, _ error) {
	var routed, loopback string
	allLoopback := true
	for _, address := range addresses {
		resolved := n.resolve(ctx, address)
		allLoopback = allLoopback && len(resolved) > 0
		for _, to := range resolved {
			from := n.source(to.Addr().String())
			if to.Addr().IsLoopback() {
				loopback = cmp.Or(loopback, from)
				continue
			}
			if from == to.Addr().String() {
				return from, true, nil
			}
			routed, allLoopback = cmp.Or(routed, from), false
		}
	}
	if allLoopback {
		routed = loopback
	}
	if routed == "" {
		return "", false, fmt.Errorf("this machine has no route to %s, from which it would derive its own address",
			strings.Join(addresses, ","))
	}
	return routed, false, nil
}

// DeriveHost is called at the start of a member. If its settings are those of a machine that derives its
// address, it records one for a member that init or a restore has created.
//
// A recorded address that the machine lacks may only be late. So it is replaced only by one that the
// machine has and that join lists.
func (j *Joiner) DeriveHost(ctx context.Context) error {
	c, recorded := j.settings.Config(), j.dir.Advertise()
	if !lacksAddress(c) {
		return nil
	}
	to, err := credential.ReadJoin(c)
	if err != nil || to.Cluster == nil || recorded != "" && !j.network.lacks(recorded) { // a member starts without its token
		return nil
	}
	g, err := j.findGroup(ctx, to.Addresses)
	if err != nil {
		j.log.Warn("cannot derive this member's address; set advertise, or restart cleatd once the cause is gone", "cause", err)
		return nil
	}
	return j.dir.SetAdvertise(g.hostInsteadOf(recorded))
}

// hostInsteadOf returns the host that a member is to record, which lacks the recorded one.
func (g group) hostInsteadOf(recorded string) string {
	if g.listsDerivedHost {
		return g.derivedHost
	}
	return cmp.Or(recorded, g.derivedHost)
}

// lacks reports whether host is an IP address that this machine does not have.
func (n network) lacks(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && !ip.IsLoopback() && n.source(host) != host
}

// IsAloneInJoin reports whether the setting join names no machine but this one. A name that is to have
// several voters does not, whatever the DNS has so far.
func (j *Joiner) IsAloneInJoin(ctx context.Context, join []string) bool {
	g, err := j.findGroup(ctx, join)
	if err != nil || g.isName && j.settings.Config().Voters > 1 {
		return false
	}
	return len(g.addresses) == 1 && j.ownAddress(ctx, g) == g.founder()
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
