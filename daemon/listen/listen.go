// SPDX-License-Identifier: Apache-2.0

// Package listen owns the listening sockets of the process, and knows the addresses at
// which others reach them.
//
// The sockets outlive the servers: a server only borrows one. So no client is refused
// while a member restarts within the process or a reload moves a listener. Packages api,
// peer, pki/ca and agent accept the connections.
package listen

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/activation"
	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
)

// The names of the listeners in FileDescriptorName= of systemd socket units.
const (
	Socket = "socket"
	Client = "client"
	Peer   = "peer"
	CA     = "ca"

	Metrics = "metrics" // never inherited
	Agent   = "agent"   // likewise

	// listenersNet names the client, the peer and the CA listener, in this order.
	// It lets one unit hold them all, because a unit has one name for its sockets.
	listenersNet = "net"
)

// Set is the listeners of a process, inherited from systemd or opened here.
type Set struct {
	socket     []*Listener
	advertised func() Advertised // see Open
	plaintext  bool              // see OpenPlaintext
	system     Network
	log        *slog.Logger
	usage      usage
	refused    atomic.Uint64
	warnings   rate.Sometimes // of refused connections

	mu        sync.Mutex // guards the fields below
	network   map[string][]*Listener
	addresses map[string]string // of network listeners that were not inherited
}

// Sockets returns the listeners of the Unix socket. There is at least one.
func (ls *Set) Sockets() []*Listener { return ls.socket }

// SocketPath returns the path of the Unix socket.
func (ls *Set) SocketPath() string { return ls.socket[0].Addr().String() }

// Named returns the network listeners with a name, such as Client.
func (ls *Set) Named(name string) []*Listener {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ls.network[name]
}

// Borrow borrows the network listeners with a name for one server.
func (ls *Set) Borrow(name string) (borrowed []net.Listener) {
	for _, l := range ls.Named(name) {
		borrowed = append(borrowed, l.Borrow())
	}
	return borrowed
}

// Open takes the sockets that systemd has passed, and opens the Unix
// socket if it is not among them. advertised follows the active settings.
func Open(socket string, advertised func() Advertised, log *slog.Logger) (*Set, error) {
	inherited, err := activation.ListenersWithNames()
	if err != nil {
		return nil, fmt.Errorf("%w: inherited sockets: %v", settings.ErrConfig, err)
	}
	d := newSet(advertised, log)
	if err := nameNetworkSockets(inherited); err != nil {
		return nil, err
	}
	for name, listeners := range inherited {
		if !slices.Contains([]string{Socket, Client, Peer, CA}, name) {
			d.Close()
			return nil, fmt.Errorf("%w: inherited socket %q (%d of them): FileDescriptorName= must be %s, %s, %s, %s or %s",
				settings.ErrConfig, name, len(listeners), Socket, Client, Peer, CA, listenersNet)
		}
		for _, l := range listeners {
			d.network[name] = append(d.network[name], d.limited(name, l))
		}
	}
	d.socket = d.network[Socket]
	delete(d.network, Socket)
	if d.socket == nil {
		l, err := listenUnix(socket)
		if err != nil {
			d.Close()
			return nil, err
		}
		d.socket = []*Listener{d.limited(Socket, l)}
	}
	return d, nil
}

// OpenPrivate is Open for a member inside another program: it inherits no sockets and does
// not change the umask. The socket's directory must keep other users out.
func OpenPrivate(socket string, advertised func() Advertised, log *slog.Logger) (*Set, error) {
	l, err := net.Listen("unix", socket)
	if err != nil {
		return nil, socketError(err)
	}
	ls := newSet(advertised, log)
	ls.socket = []*Listener{ls.limited(Socket, l)}
	return ls, nil
}

func newSet(advertised func() Advertised, log *slog.Logger) *Set {
	return &Set{
		advertised: advertised, system: SystemNetwork(), log: log, warnings: rate.Sometimes{Interval: time.Minute},
		network: map[string][]*Listener{}, addresses: map[string]string{},
	}
}

func nameNetworkSockets(inherited map[string][]net.Listener) error {
	listeners := inherited[listenersNet]
	if len(listeners) > 3 {
		return fmt.Errorf("%w: %d inherited sockets are called %q, but it stands for the client, the peer and the CA listener, in this order; "+
			"put others into a unit with FileDescriptorName=%s, %s or %s", settings.ErrConfig, len(listeners), listenersNet, Client, Peer, CA)
	}
	delete(inherited, listenersNet)
	for i, name := range []string{Client, Peer, CA}[:len(listeners)] {
		inherited[name] = append(inherited[name], listeners[i])
	}
	return nil
}

// Close closes all listeners.
func (ls *Set) Close() {
	for _, l := range slices.Concat(ls.socket, ls.network[Socket], ls.Named(Client), ls.Named(Peer), ls.Named(CA), ls.Named(Metrics), ls.Named(Agent)) {
		_ = l.Close() // a listener has nothing to lose
	}
}

// A reload can change the addresses of the network listeners. The new listener
// opens before the old one closes, so clients are never refused, and existing
// connections stay.

// Addresses are the addresses to listen on; empty ones are closed.
type Addresses struct{ Client, Peer, CA, Metrics, Agent string }

// of returns the address of the listener with a name.
func (at Addresses) of(name string) string {
	return map[string]string{Client: at.Client, Peer: at.Peer, CA: at.CA, Metrics: at.Metrics, Agent: at.Agent}[name]
}

// MemberAddresses returns the addresses of a member.
func MemberAddresses(c *settings.Config, advertise string) Addresses {
	return Addresses{Client: c.ClientAddress(advertise), Peer: c.PeerAddress(advertise), CA: c.CAAddress(advertise), Metrics: c.ListenMetrics}
}

// Move is a change of a listener's address, with the new and the old
// listener.
type Move struct {
	Name            string
	Opened, Closing []*Listener
	Resolved        bool // the setting is the same, but its host name resolves to another address
	address         string
}

// OpenMoved opens the network listeners whose address has changed, in the settings or because a
// name resolves to another one. Listeners inherited from systemd keep theirs. After an error no
// listener was opened.
func (ls *Set) OpenMoved(at Addresses) ([]Move, error) {
	return ls.OpenMovedAmong(at, Client, Peer, CA, Metrics, Agent)
}

// OpenMovedAmong is OpenMoved for the listeners with the given names.
func (ls *Set) OpenMovedAmong(at Addresses, names ...string) (moves []Move, err error) {
	for _, name := range names {
		ls.mu.Lock()
		m := Move{Name: name, Closing: ls.network[name], address: at.of(name)}
		was, here := ls.addresses[name]
		ls.mu.Unlock()
		switch {
		case !here && (m.Closing != nil || m.address == ""): // it is inherited, or stays closed
			continue
		case was == m.address:
			ls.followName(&m)
			if !m.Resolved {
				continue
			}
		case m.address != "":
			if err := ls.open(&m, m.address); err != nil {
				AbortMoves(moves)
				return nil, err
			}
		}
		moves = append(moves, m)
	}
	return moves, nil
}

func (ls *Set) open(m *Move, address string) error {
	l, err := listenOverlapping(address, m.Closing)
	if isMissing(address, err) {
		return fmt.Errorf("listen-%s (%w): %v", m.Name, errNoAddress, err)
	}
	if err != nil {
		return datadir.SettingError("listen-"+m.Name, err)
	}
	m.Opened = []*Listener{ls.limited(m.Name, l)}
	return nil
}

// followName opens a new listener if the host name of the old one no longer resolves to its
// address, and then sets m.Resolved. A failure keeps the old one, so that DNS cannot block
// the reload of other settings.
func (ls *Set) followName(m *Move) {
	host := hostOf(m.address)
	if !isName(host) {
		return
	}
	old, port, _ := net.SplitHostPort(m.Closing[0].Addr().String()) // it was opened for TCP
	current, _ := netip.ParseAddr(old)
	ips := ls.system.resolve(context.Background(), host, lookupTimeout)
	// Debian's entry for the host name would cut the member off, and a DNS filter's 0.0.0.0 would expose it.
	unusable := func(ip netip.Addr) bool { return ip.IsUnspecified() || ip.IsLoopback() && !current.IsLoopback() }
	ips = slices.DeleteFunc(ips, unusable)
	if len(ips) == 0 || acceptsAny([]netip.Addr{current}, ips) {
		return
	}
	first := ips[max(0, slices.IndexFunc(ips, netip.Addr.Is4))] // as net.Listen chooses at a start
	if err := ls.open(m, net.JoinHostPort(first.String(), port)); err != nil {
		ls.log.Warn("a listener cannot move to the new address of its host name", "listener", m.Name, "host", host, "cause", err)
		return
	}
	m.Resolved = true
}

// CommitMoves replaces the old listeners by the new ones. The caller closes the
// old ones.
func (ls *Set) CommitMoves(moves []Move) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, m := range moves {
		ls.network[m.Name], ls.addresses[m.Name] = m.Opened, m.address
		if m.address == "" {
			delete(ls.network, m.Name)
			delete(ls.addresses, m.Name)
		}
	}
}

var errNoAddress = errors.New("this machine does not have the address")

// isMissing reports whether listening has failed because an address, its host name or the
// interface in its zone does not exist.
func isMissing(address string, err error) bool {
	_, unresolved := errors.AsType[*net.DNSError](err)
	noZone := strings.Contains(address, "%") && (errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.ENODEV))
	return unresolved || noZone || errors.Is(err, syscall.EADDRNOTAVAIL)
}

// CheckExist returns an error if this machine does not have one of the addresses.
func (ls *Set) CheckExist(at Addresses) error {
	moves, err := ls.OpenMoved(at)
	if errors.Is(err, errNoAddress) {
		return err
	}
	AbortMoves(moves)
	return nil
}

// addressTimeout bounds how long a mistyped address delays a boot. The next start reads the
// configuration again.
const addressTimeout = 2 * time.Minute

// Apply opens or moves the listeners while no server uses them. It waits up to
// addressTimeout for an address that does not exist yet, as at boot. It tells setWaiting
// what it waits for, and "" at the end.
func (ls *Set) Apply(ctx context.Context, at Addresses, setWaiting func(string)) error {
	moves, err := ls.OpenMoved(at)
	if errors.Is(err, errNoAddress) {
		ls.log.Warn("waiting for an address; if it is wrong, correct the setting and restart cleatd", "cause", err)
		defer setWaiting("")
	}
	for end := time.Now().Add(addressTimeout); errors.Is(err, errNoAddress) && time.Now().Before(end); {
		setWaiting("waiting for " + err.Error())
		if backoff.Sleep(ctx, time.Second) != nil {
			return err
		}
		moves, err = ls.OpenMoved(at)
	}
	if err != nil {
		return err
	}
	ls.Replace(moves)
	return nil
}

// Replace is CommitMoves for listeners that no server uses. It closes the old ones.
func (ls *Set) Replace(moves []Move) {
	ls.CommitMoves(moves)
	for _, m := range moves {
		for _, l := range m.Closing {
			_ = l.Close() // a listener has nothing to lose
		}
	}
}

// AbortMoves closes the listeners that OpenMoved has opened.
func AbortMoves(moves []Move) {
	for _, m := range moves {
		for _, l := range m.Opened {
			_ = l.Close() // it has accepted no connection
		}
	}
}

// listenOverlapping opens a listener whose address overlaps with one of ours
// that is about to close, such as the same port on all addresses. Both need
// SO_REUSEPORT for that moment only, so that no other process can share the port
// later.
func listenOverlapping(address string, ours []*Listener) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	if !errors.Is(err, unix.EADDRINUSE) || len(ours) == 0 {
		return l, err
	}
	for _, o := range ours {
		setReusePort(o.Listener, true)
		defer setReusePort(o.Listener, false)
	}
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error { return setReusePortOn(c, true) }}
	l, err = config.Listen(context.Background(), "tcp", address)
	if err == nil {
		setReusePort(l, false)
	}
	return l, err
}

// setReusePort sets or clears SO_REUSEPORT. If it fails, the next listen fails
// too and reports it.
func setReusePort(l net.Listener, on bool) {
	c, ok := l.(syscall.Conn)
	if !ok {
		return
	}
	if raw, err := c.SyscallConn(); err == nil {
		_ = setReusePortOn(raw, on)
	}
}

func setReusePortOn(c syscall.RawConn, on bool) error {
	value := 0
	if on {
		value = 1
	}
	var set error
	err := c.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, value) })
	return errors.Join(err, set)
}

// AgentAddresses returns the addresses of an agent.
func AgentAddresses(c *settings.Config) Addresses {
	_, address := c.AgentAddress()
	return Addresses{Metrics: c.ListenMetrics, Agent: address}
}
