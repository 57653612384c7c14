// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/health"
)

// Network has the system calls that the address checks need, so that tests can replace them.
type Network struct {
	Lookup  func(ctx context.Context, host string) ([]string, error)
	IsOwn   func(netip.Addr) bool                          // this machine has the address
	Refuses func(ctx context.Context, address string) bool // nothing listens there; only asked of own addresses
}

// SystemNetwork returns the network of this machine. Its Refuses is not for concurrent use. It
// does not connect again to an address that has accepted, because a proxy forwards each
// connection to the member, which logs and counts it as a failed handshake.
func SystemNetwork() Network {
	accepted := map[string]bool{}
	return Network{
		Lookup: net.DefaultResolver.LookupHost,
		IsOwn:  isOwn,
		Refuses: func(ctx context.Context, address string) bool {
			accepted[address] = accepted[address] || !refuses(ctx, address)
			return !accepted[address]
		},
	}
}

// noticeTimeout is short, because cleatd check waits for it. A name that takes longer gets no warning.
const noticeTimeout = 250 * time.Millisecond

// Notices warns of advertised addresses at which others do not reach this member. It cannot judge
// an address of another machine, which NAT or a load balancer may forward.
func (l Layout) Notices(ctx context.Context, n Network) (found []*admin.Notice) {
	found = l.loopbackNames(ctx, n)
	if len(found) > 0 {
		return found // the others follow from it
	}
	for _, name := range []string{Client, Peer, CA} {
		for _, bound := range l.bound[name] {
			notice := l.checkListener(ctx, n, name, bound)
			repeats := func(other *admin.Notice) bool { return other.What == notice.What }
			if notice != nil && !slices.ContainsFunc(found, repeats) {
				found = append(found, notice)
			}
		}
	}
	return found
}

// loopbackNames warns of names that are meant for other machines, as Debian's host name is, but
// make this one listen on loopback. A loopback address and localhost are deliberate.
func (l Layout) loopbackNames(ctx context.Context, n Network) (found []*admin.Notice) {
	specific := func(address string) bool { return !isWildcard(address) }
	if !slices.ContainsFunc(slices.Concat(l.bound[Client], l.bound[Peer], l.bound[CA]), specific) {
		return nil // it does not matter how this machine resolves a name
	}
	for _, s := range []struct{ setting, host string }{{"advertise", l.to.Host}, {"advertise-client", l.to.ClientHost}} {
		if !isSharedName(s.host) {
			continue
		}
		ips := n.resolve(ctx, s.host, noticeTimeout)
		if i := slices.IndexFunc(ips, netip.Addr.IsLoopback); i >= 0 {
			found = append(found, health.NameIsLoopback.Finding(s.setting, s.host, ips[i]))
		}
	}
	return found
}

// checkListener returns nil unless nothing listens where others are sent for a listener. If that
// is another address of this machine, it connects to it, because a proxy may forward from there.
func (l Layout) checkListener(ctx context.Context, n Network, name, bound string) *admin.Notice {
	advertised := l.advertisedAddress(name, bound)
	host, port, err := net.SplitHostPort(advertised)
	if err != nil || advertised == bound {
		return nil
	}
	boundHost, boundPort, _ := net.SplitHostPort(bound) // it has an advertised address
	if port == boundPort && boundHost == "::" {
		return nil
	}
	sent, listening := n.resolve(ctx, host, noticeTimeout), n.resolve(ctx, boundHost, noticeTimeout)
	switch {
	case len(sent) == 0 || len(listening) == 0:
		return nil
	case port == boundPort && acceptsAny(listening, sent):
		return nil
	case port != boundPort && slices.ContainsFunc(sent, netip.Addr.IsLoopback):
		return nil // a container's port, as its host publishes it
	case port == boundPort && hostOf(l.opened.of(name)) == host:
		return health.NameHasMoved.Finding(host, sent[0], boundHost)
	}
	own := slices.DeleteFunc(sent, func(ip netip.Addr) bool { return !n.IsOwn(ip) })
	mayAccept := func(ip netip.Addr) bool { return !n.Refuses(ctx, net.JoinHostPort(ip.String(), port)) }
	if len(own) == 0 || slices.ContainsFunc(own, mayAccept) {
		return nil
	}
	return l.misdirected(name, advertised, bound)
}

// misdirected returns the notice of a listener that is not at its advertised address.
func (l Layout) misdirected(name, advertised, bound string) *admin.Notice {
	check, sends := "advertise", "cleatctl invite and the member list send other members"
	switch name {
	case Client:
		check, sends = "advertise-client", "the member list sends clients"
	case CA:
		check, sends = "listen-ca", "login commands send users"
	}
	advice := fmt.Sprintf("set listen-%s to %s", name, advertised)
	if l.opened.of(name) == "" {
		advice = fmt.Sprintf("set ListenStream= of its socket unit to %s", advertised)
	}
	if name != CA {
		advice += fmt.Sprintf(", or %s to a host at which the member listens", check)
	}
	return health.NothingListens.Finding(check, sends, advertised, name, bound, advice)
}

// ForeignHost warns if advertise is not an address of this machine, which may be a mistake or NAT.
// It returns nil if advertise-client confirms that others use a forwarded address.
func (l Layout) ForeignHost(ctx context.Context, n Network) *admin.Notice {
	if l.to.Host == "" || l.to.ClientHost != "" {
		return nil
	}
	ips := n.resolve(ctx, l.to.Host, noticeTimeout)
	if len(ips) == 0 || slices.ContainsFunc(ips, n.IsOwn) {
		return nil
	}
	return health.AddressIsForeign.Finding(ips[0])
}

// resolve returns nil for a name that is not known in time: only other machines may know it.
func (n Network) resolve(ctx context.Context, host string, timeout time.Duration) (ips []netip.Addr) {
	host = settings.TrimBrackets(host)
	texts := []string{host}
	if isName(host) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		texts, _ = n.Lookup(ctx, host)
	}
	for _, text := range texts {
		if ip, err := netip.ParseAddr(text); err == nil {
			ips = append(ips, ip.Unmap())
		}
	}
	return ips
}

// acceptsAny reports whether a listener at any of listening accepts connections to any of
// sent. Only systemd opens a listener on 0.0.0.0, which is for IPv4 alone.
func acceptsAny(listening, sent []netip.Addr) bool {
	for _, at := range listening {
		accepts := func(ip netip.Addr) bool {
			return ip.WithZone("") == at.WithZone("") || at == netip.IPv4Unspecified() && ip.Is4()
		}
		if slices.ContainsFunc(sent, accepts) {
			return true
		}
	}
	return false
}

// isOwn reports whether this machine has an address. The service's sandbox allows no netlink.
func isOwn(ip netip.Addr) bool {
	l, err := net.Listen("tcp", netip.AddrPortFrom(ip, 0).String())
	return err == nil && l.Close() == nil
}

func refuses(ctx context.Context, address string) bool {
	c, err := (&net.Dialer{Timeout: noticeTimeout}).DialContext(ctx, "tcp", address)
	if err == nil {
		_ = c.Close() // nothing was sent
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}

func isName(host string) bool {
	_, err := netip.ParseAddr(settings.TrimBrackets(host))
	return host != "" && err != nil
}

// isSharedName reports whether a host is a name that is meant for other machines.
func isSharedName(host string) bool {
	return isName(host) && !slices.Contains(strings.Split(strings.ToLower(host), "."), "localhost")
}
