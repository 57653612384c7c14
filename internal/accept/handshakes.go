// SPDX-License-Identifier: Apache-2.0

package accept

import (
	"context"
	"net"
	"time"
)

// handshakeGrace is how long a handshake may delay a graceful stop.
const handshakeGrace = 250 * time.Millisecond

// Handshakes are the connections of a gRPC server that have not finished their handshake.
// The server waits for them before it stops, and even before it sends GOAWAY to the
// others. None of them has a request yet.
type Handshakes struct {
	allowed context.Context
	abort   context.CancelFunc
}

// NewHandshakes returns an empty set.
func NewHandshakes() *Handshakes {
	allowed, abort := context.WithCancel(context.Background())
	return &Handshakes{allowed, abort}
}

// Abort closes them, and all later ones. It does not wait.
func (h *Handshakes) Abort() { h.abort() }

// Drain calls a server's GracefulStop, and Abort if that takes longer than handshakeGrace.
func (h *Handshakes) Drain(gracefulStop func()) {
	defer time.AfterFunc(handshakeGrace, h.abort).Stop()
	gracefulStop()
}

// Add returns the connection that the server must get in place of c.
func (h *Handshakes) Add(c net.Conn) net.Conn {
	return &handshakeConn{c, context.AfterFunc(h.allowed, func() { _ = c.Close() })} // its reader gets the error
}

// Listener returns one that adds its connections.
func (h *Handshakes) Listener(l net.Listener) net.Listener { return handshakeListener{l, h} }

type handshakeListener struct {
	net.Listener
	handshakes *Handshakes
}

func (l handshakeListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.handshakes.Add(c), nil
}

type handshakeConn struct {
	net.Conn
	remove func() bool
}

// SetDeadline notices the end of the handshake: gRPC then clears its ConnectionTimeout.
func (c *handshakeConn) SetDeadline(t time.Time) error {
	if t.IsZero() {
		c.remove()
	}
	return c.Conn.SetDeadline(t)
}

func (c *handshakeConn) Close() error {
	c.remove()
	return c.Conn.Close()
}
