// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
)

// noticeTimeout is short, because names of loopback addresses come from /etc/hosts.
const noticeTimeout = 250 * time.Millisecond

// Notices warns of advertised hosts at which others may not reach this member. A name that
// cannot be resolved in time gets no warning.
func Notices(ctx context.Context, c *settings.Config, advertised string, lookup func(context.Context, string) ([]string, error)) (found []*admin.Notice) {
	resolve := func(host string) (ips []net.IP) {
		ctx, cancel := context.WithTimeout(ctx, noticeTimeout)
		defer cancel()
		texts, _ := lookup(ctx, settings.TrimBrackets(host)) // it may be known only to other machines
		for _, text := range texts {
			ips = append(ips, net.ParseIP(text))
		}
		return ips
	}
	forClients, _ := c.AdvertisedClient()
	at := MemberAddresses(c, advertised)
	if isWildcard(at.Client) && isWildcard(at.Peer) && isWildcard(at.CA) {
		return nil // it does not matter how this machine resolves a name
	}
	for _, s := range []struct{ setting, host string }{{"advertise", advertised}, {"advertise-client", forClients}} {
		if !isSharedName(s.host) { // a loopback address and localhost are deliberate, unlike Debian's host name
			continue
		}
		ips := resolve(s.host)
		if i := slices.IndexFunc(ips, net.IP.IsLoopback); i >= 0 {
			found = append(found, &admin.Notice{
				Check:  s.setting,
				What:   fmt.Sprintf("the name %s (setting %s) resolves to the loopback address %s, which other machines cannot reach", s.host, s.setting, ips[i]),
				Advice: fmt.Sprintf("give the name the machine's real address in /etc/hosts, or set %s to that address, and restart cleatd", s.setting),
			})
		}
	}
	if len(found) == 0 && forClients == "" && at.missesClients(advertised, resolve) {
		found = append(found, &admin.Notice{
			Check:  "advertise-client",
			What:   fmt.Sprintf("the member list sends clients to %s, but the member listens for them at %s", advertised, at.Client),
			Advice: fmt.Sprintf("set advertise-client to the host that clients use, which is %s if a proxy forwards their connections", advertised),
		})
	}
	return found
}

// missesClients reports whether clients are sent to one address of this machine, although
// their listener is at another. NAT and a listener on loopback are deliberate.
func (at Addresses) missesClients(advertised string, resolve func(string) []net.IP) bool {
	host, advertised := hostOf(at.Client), settings.TrimBrackets(advertised)
	if advertised == "" || isWildcard(at.Client) || at.clientNetworkHost(advertised) != "" ||
		host == hostOf(at.Peer) || host == advertised || host == "localhost" || net.ParseIP(host).IsLoopback() {
		return false
	}
	sent, listening := resolve(advertised), resolve(host)
	if sent == nil || listening == nil || slices.ContainsFunc(sent, func(ip net.IP) bool { return slices.ContainsFunc(listening, ip.Equal) }) {
		return false
	}
	return hostOf(at.Peer) == advertised || slices.ContainsFunc(sent, isOwn)
}

// isOwn reports whether this machine has an address. The service's sandbox allows no netlink.
func isOwn(ip net.IP) bool {
	c, err := net.ListenUDP("udp", &net.UDPAddr{IP: ip})
	return err == nil && c.Close() == nil
}

// isSharedName reports whether a host is a name that is meant for other machines.
func isSharedName(host string) bool {
	_, err := netip.ParseAddr(settings.TrimBrackets(host))
	labels := strings.Split(strings.ToLower(host), ".")
	return host != "" && err != nil && !slices.Contains(labels, "localhost")
}
