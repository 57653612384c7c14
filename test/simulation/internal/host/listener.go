// SPDX-License-Identifier: Apache-2.0

package host

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
)

// listener is a TCP listener. Connections wait in its backlog, also while its process is
// paused.
type listener struct {
	process *Process
	address netip.AddrPort
	backlog []*conn
	alarm   alarmClock
	closed  bool
	timeout deadline
}

func listen(network, address string) (net.Listener, error) {
	p := kernel.enter(nil)
	defer kernel.enter(p)
	fail := func(err error) (net.Listener, error) { return nil, &net.OpError{Op: "listen", Net: network, Err: err} }
	if strings.HasPrefix(address, ":") {
		address = "0.0.0.0" + address
	}
	at, err := netip.ParseAddrPort(address)
	switch {
	case err != nil || p == nil || !at.Addr().IsUnspecified() && machineAt(at.Addr(), p.Machine) != p.Machine:
		return fail(syscall.EADDRNOTAVAIL)
	case at.Port() == 0:
		at = netip.AddrPortFrom(at.Addr(), nextPort())
	case listenerAt(p.Machine, at) != nil:
		return fail(syscall.EADDRINUSE)
	}
	l := &listener{process: p, address: at, alarm: newAlarmClock()}
	listeners = append(listeners, l)
	return l, nil
}

func listenerAt(m *Machine, at netip.AddrPort) *listener {
	for _, l := range listeners {
		if l.process.Machine == m && (l.address == at || l.address.Addr().IsUnspecified() && l.address.Port() == at.Port()) {
			return l
		}
	}
	return nil
}

// connect returns the dialer's end of a new connection.
func (l *listener) connect(p *Process, from *Machine, target netip.AddrPort) *conn {
	source := netip.AddrFrom4([4]byte{192, 0, 2, 254}) // the simulator
	if target.Addr().IsLoopback() {
		source = target.Addr()
	} else if from != nil {
		source = from.Address
	}
	there, back, to := newPipe(), newPipe(), l.process.Machine
	near := &conn{process: p, link: Link{from, to}, address: netip.AddrPortFrom(source, nextPort()), in: back, out: there}
	far := &conn{process: l.process, link: Link{to, from}, address: target, keepAlive: defaultKeepAlive, in: there, out: back, far: near}
	near.far = far
	conns = append(conns, near, far)
	l.backlog = append(l.backlog, far)
	l.alarm.ring()
	return near
}

func (l *listener) Accept() (net.Conn, error) {
	defer kernel.enter(kernel.enter(nil))
	for {
		l.process.awaitTurn()
		switch {
		case l.closed:
			return nil, net.ErrClosed
		case l.timeout.passed():
			return nil, errTimeout
		case len(l.backlog) > 0:
			c := l.backlog[0]
			l.backlog = l.backlog[1:]
			return c, nil
		}
		l.alarm.wait(l.timeout)
	}
}

func (l *listener) Close() error {
	Outside(l.close)
	return nil
}

func (l *listener) close() {
	listeners = slices.DeleteFunc(listeners, func(o *listener) bool { return o == l })
	for _, c := range l.backlog {
		if !l.process.Machine.off {
			c.reset(syscall.ECONNRESET)
		}
	}
	l.closed, l.backlog = true, nil
	l.alarm.ring()
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.address) }
