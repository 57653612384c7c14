// SPDX-License-Identifier: Apache-2.0

package accept

import (
	"net"
	"sync"
)

// A [Handoff] is a listener for servers that do not accept connections
// themselves: another listener accepts them, finds out who is calling, and hands
// them on.

// Handoff is a [net.Listener] whose connections come from [Handoff.Give].
type Handoff struct {
	name  string
	conns chan net.Conn
	// closed unblocks Accept and Give; closed once, by Close.
	closed chan struct{}
	once   sync.Once
}

// NewHandoff returns a listener; the name is its address.
func NewHandoff(name string) *Handoff {
	return &Handoff{name: name, conns: make(chan net.Conn), closed: make(chan struct{})}
}

// Give hands a connection to the server that accepts here, and waits until it is
// taken. After Close it closes the connection instead.
func (l *Handoff) Give(c net.Conn) {
	select {
	case l.conns <- c:
	case <-l.closed:
		_ = c.Close() // no server is left
	}
}

// Accept returns the next connection, or net.ErrClosed after Close.
func (l *Handoff) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close unblocks Accept. Connections that were accepted stay open.
func (l *Handoff) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// Addr returns the listener's name as an address.
func (l *Handoff) Addr() net.Addr { return address(l.name) }

type address string

func (address) Network() string  { return "handoff" }
func (a address) String() string { return string(a) }
