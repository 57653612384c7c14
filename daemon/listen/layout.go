// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"cmp"
	"net"
	"slices"

	"github.com/cleatd/cleat/daemon/settings"
)

// Layout is where the network listeners of a member are, and what it advertises.
type Layout struct {
	to     Advertised
	opened Addresses           // as the settings spell them; empty for inherited listeners
	bound  map[string][]string // the addresses of the listeners with a name
}

// Layout returns the layout of the open listeners, including the inherited ones.
func (ls *Set) Layout() Layout {
	layout := Layout{to: ls.advertised(), bound: map[string][]string{}}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	layout.opened = Addresses{Client: ls.addresses[Client], Peer: ls.addresses[Peer], CA: ls.addresses[CA]}
	for name, listeners := range ls.network {
		for _, l := range listeners {
			layout.bound[name] = append(layout.bound[name], l.Addr().String())
		}
	}
	return layout
}

// PlannedLayout returns the layout of a member that opens its listeners by the settings.
func PlannedLayout(c *settings.Config) Layout {
	host, port := c.AdvertisedClient()
	layout := Layout{
		to:     Advertised{Host: c.Advertise, ClientHost: host, ClientPort: port},
		opened: MemberAddresses(c, c.Advertise),
		bound:  map[string][]string{},
	}
	for name, address := range map[string]string{Client: layout.opened.Client, Peer: layout.opened.Peer, CA: layout.opened.CA} {
		_, port, err := net.SplitHostPort(address)
		if isWildcard(address) {
			address = net.JoinHostPort("::", port) // Go listens on both address families, also for 0.0.0.0
		}
		if err == nil {
			layout.bound[name] = []string{address}
		}
	}
	return layout
}

// advertisedAddress returns where others are sent for the listener at an address. A CA listener
// shares the host for clients if it accepts connections wherever the client listener does.
func (l Layout) advertisedAddress(name, bound string) string {
	host, port, err := net.SplitHostPort(bound)
	if err != nil {
		return "" // not a TCP address
	}
	wildcard := isWildcard(bound)
	forClients := cmp.Or(l.to.ClientHost, l.opened.clientNetworkHost(l.to.Host))
	sameHost := func(client string) bool { return hostOf(client) == host }
	switch {
	case forClients != "" && name == Client:
		host, port = forClients, cmp.Or(l.to.ClientPort, port)
	case forClients != "" && name == CA && (wildcard || slices.ContainsFunc(l.bound[Client], sameHost)):
		host = forClients
	case l.to.Host != "":
		host = l.to.Host
	case wildcard:
		host = HostAddress()
	}
	return net.JoinHostPort(settings.TrimBrackets(host), port)
}
