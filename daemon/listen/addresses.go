// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"context"
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
)

// Advertised is what the settings say about the addresses at which others reach this
// member. Each field may be empty.
type Advertised struct {
	Host                   string // advertise, or the host with which the member joined
	ClientHost, ClientPort string // advertise-client
}

// ClientURLs returns the client URLs for the member list.
func (ls *Set) ClientURLs() []string { return slices.Compact(ls.advertisedURLs(Client)) }

// PeerURLs returns the peer URLs for the member list.
func (ls *Set) PeerURLs() []string { return ls.advertisedURLs(Peer) }

func (ls *Set) advertisedURLs(name string) []string {
	var urls []string
	for _, l := range ls.Named(name) {
		if ls.plaintext {
			urls = append(urls, plaintextURL(l.Addr()))
		} else if address := ls.advertisedAddress(name, l); address != "" {
			urls = append(urls, "https://"+address)
		}
	}
	return urls
}

// PeerAddress returns the address at which other members reach this one, ""
// without a peer listener.
func (ls *Set) PeerAddress() string { return ls.firstAddress(Peer) }

// LoginAddress returns the advertised address of the CA listener, "" without one.
func (ls *Set) LoginAddress() string { return ls.firstAddress(CA) }

func (ls *Set) firstAddress(name string) string {
	for _, l := range ls.Named(name) {
		return ls.advertisedAddress(name, l)
	}
	return ""
}

// advertisedAddress returns where others reach a listener.
func (ls *Set) advertisedAddress(name string, l net.Listener) string {
	return ls.Layout().advertisedAddress(name, l.Addr().String())
}

// AcceptsRemoteClients reports whether a client listener is not on loopback, or is advertised
// with a host of its own, at which a proxy may forward to it.
func (ls *Set) AcceptsRemoteClients() bool {
	layout := ls.Layout()
	isRemote := func(host string) bool { return isSharedName(host) || isNetworkAddress(host) }
	listensRemotely := func(address string) bool { return isRemote(hostOf(address)) }
	return isRemote(layout.to.ClientHost) || slices.ContainsFunc(layout.bound[Client], listensRemotely)
}

// isNetworkAddress reports whether a host is an IP address other than loopback.
func isNetworkAddress(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && !ip.IsLoopback()
}

// clientNetworkHost returns the default of advertise-client: the address of the client
// listener if it is in a network of its own, else "". The member's certificate always has
// that host. The advertised host may still lead to the listener if it is a name (split DNS),
// if the peer listener is not at it (NAT), or if the listener is on loopback (a proxy).
func (at Addresses) clientNetworkHost(advertised string) string {
	own, client := net.ParseIP(settings.TrimBrackets(advertised)), net.ParseIP(hostOf(at.Client))
	if own == nil || client == nil || client.IsUnspecified() || client.Equal(own) ||
		!own.Equal(net.ParseIP(hostOf(at.Peer))) || client.IsLoopback() != own.IsLoopback() {
		return ""
	}
	return hostOf(at.Client)
}

// hostOf returns "" for an empty address and for that of a Unix socket.
func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

// lookupTimeout bounds how long a name delays the search at other addresses.
const lookupTimeout = 2 * time.Second

// ResolveAll replaces each host name by all of its IP addresses, because one name may
// stand for several members, and a dial reaches only the first. A name that cannot be
// resolved in time stays.
func ResolveAll(ctx context.Context, addresses []string, lookup func(context.Context, string) ([]string, error)) []string {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	resolved := make([][]string, len(addresses))
	var lookups sync.WaitGroup
	for i, address := range addresses {
		lookups.Go(func() {
			host, port, _ := net.SplitHostPort(address) // the settings have checked it
			ips, err := lookup(ctx, host)
			if err != nil {
				resolved[i] = []string{address}
			}
			for _, ip := range ips {
				resolved[i] = append(resolved[i], net.JoinHostPort(ip, port))
			}
		})
	}
	lookups.Wait()
	return slices.Concat(resolved...)
}

// CertificateHost returns the host for this member's certificate: the advertised
// one, else the machine's address if a listener is open on all addresses, else
// none.
func (ls *Set) CertificateHost(c *settings.Config, advertised string) string {
	if advertised != "" {
		return advertised
	}
	addresses := []string{c.ClientAddress(""), c.PeerAddress(""), c.CAAddress("")}
	for _, l := range slices.Concat(ls.Named(Client), ls.Named(Peer), ls.Named(CA)) {
		addresses = append(addresses, l.Addr().String())
	}
	if slices.ContainsFunc(addresses, isWildcard) {
		return HostAddress()
	}
	return ""
}

// isWildcard reports whether a listener accepts connections on all addresses.
// Others cannot dial such an address.
func isWildcard(address string) bool {
	host, _, err := net.SplitHostPort(address)
	ip := net.ParseIP(host)
	return err == nil && (host == "" || ip != nil && ip.IsUnspecified())
}

// HostAddress returns the source address of the default route, else of a network
// that the machine is in, else loopback.
func HostAddress() string {
	// Addresses for documentation, which are never in use (RFC 5737, RFC 3849).
	for _, remote := range []string{"192.0.2.1", "2001:db8::1"} {
		if host := SourceAddressTo(remote); host != "" {
			return host
		}
	}
	text, err := os.ReadFile("/proc/net/route") // the service's sandbox allows no netlink
	if err != nil {
		return "127.0.0.1"
	}
	for line := range strings.Lines(string(text)) {
		neighbour := addressInRoute(line)
		if host := SourceAddressTo(neighbour); neighbour != "" && host != "" {
			return host
		}
	}
	return "127.0.0.1"
}

// addressInRoute returns an address in the network of a line of /proc/net/route,
// "" if the line has none.
func addressInRoute(line string) string {
	f := strings.Fields(line)
	if len(f) < 8 || f[0] == "lo" {
		return ""
	}
	network, err := strconv.ParseUint(f[1], 16, 32)
	if err != nil {
		return "" // the heading
	}
	var ip [4]byte
	binary.NativeEndian.PutUint32(ip[:], uint32(network)) // the kernel prints it in native byte order
	ip[3] |= 1
	return net.IP(ip[:]).String()
}

// SourceAddressTo returns the source address of packets to host, or "". It sends none.
func SourceAddressTo(host string) string {
	c, err := net.Dial("udp", net.JoinHostPort(host, "9"))
	if err != nil {
		return ""
	}
	defer c.Close()
	own, _, _ := net.SplitHostPort(c.LocalAddr().String()) // a UDP address has a port
	return own
}

// Status returns the addresses of the open listeners, with the actual
// ports.
func (ls *Set) Status() *admin.Doors {
	open := &admin.Doors{Socket: ls.SocketPath()}
	for _, l := range slices.Backward(ls.Named(Client)) { // the first one counts
		open.Client = l.Addr().String()
	}
	for _, l := range ls.Named(Peer) {
		open.Peer = l.Addr().String()
	}
	for _, l := range ls.Named(CA) {
		open.Ca = l.Addr().String()
	}
	return open
}
