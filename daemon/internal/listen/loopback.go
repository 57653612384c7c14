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

// loopbackTimeout is short, because names of loopback addresses come from /etc/hosts.
const loopbackTimeout = 250 * time.Millisecond

// LoopbackNotices warns of the advertised names that resolve to a loopback address, as
// Debian's host name does. An address and localhost are deliberate. A name that cannot be
// resolved in time gets no warning.
func LoopbackNotices(ctx context.Context, c *settings.Config, advertised string, lookup func(context.Context, string) ([]string, error)) (found []*admin.Notice) {
	forClients, _ := c.AdvertisedClient()
	for _, s := range []struct{ setting, host string }{{"advertise", advertised}, {"advertise-client", forClients}} {
		if !isSharedName(s.host) {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, loopbackTimeout)
		ips, _ := lookup(attempt, s.host) // it may be known only to other machines
		cancel()
		if at := slices.IndexFunc(ips, func(ip string) bool { return net.ParseIP(ip).IsLoopback() }); at >= 0 {
			found = append(found, &admin.Notice{
				Check:  "advertise",
				What:   fmt.Sprintf("the name %s (setting %s) resolves to the loopback address %s, which other machines cannot reach", s.host, s.setting, ips[at]),
				Advice: fmt.Sprintf("give the name the machine's real address in /etc/hosts, or set %s to that address, and restart cleatd", s.setting),
			})
		}
	}
	return found
}

// isSharedName reports whether a host is a name that is meant for other machines.
func isSharedName(host string) bool {
	_, err := netip.ParseAddr(settings.TrimBrackets(host))
	labels := strings.Split(strings.ToLower(host), ".")
	return host != "" && err != nil && !slices.Contains(labels, "localhost")
}
