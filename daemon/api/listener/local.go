// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"net"
	"time"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/state"
)

// Once a member has rules, everybody on its machine can connect to the socket and to listen-agent.
// Such connections wait for their first bytes outside of the listener's slots for handshakes, so
// they cannot delay an administrator. Group.idle limits them instead.

const (
	// strangers is the kind of all refused callers in Group.idle. They share one limit, because a
	// user may have thousands of subordinate IDs, and all that they can lose is the reason.
	strangers = accept.OverTCP - 1
	// refusalTimeout is how long a refused caller keeps its connection. Its next one meets the
	// rules of that time.
	refusalTimeout = 10 * time.Second
	// refusalLogInterval is the time between two warnings. The metric counts every refusal.
	refusalLogInterval = time.Minute
)

// localConn is a connection that a rule has admitted.
type localConn struct {
	net.Conn
	from     *admission.Peer
	identify func() (state.Identity, error) // by the current rules
	closed   func()                         // may be called twice
}

func (c *localConn) Close() error {
	defer c.closed()
	return c.Conn.Close()
}

// recheck closes the connection unless the rules still give it its identity.
func (c *localConn) recheck() {
	if now, err := c.identify(); err != nil || now != c.from.Identity {
		_ = c.Close() // its requests and streams are canceled
	}
}

// ServeLoopback serves a TCP listener in plaintext until Close, and then returns nil.
func (g *Group) ServeLoopback(l net.Listener) error {
	return g.serve(l, func(c net.Conn) {
		if !g.acceptLoopback(c) {
			_ = c.Close() // its rule was removed just now
		}
	})
}

// acceptLoopback returns false, and leaves the connection alone, if its address serves no plaintext.
func (g *Group) acceptLoopback(c net.Conn) bool {
	if g.config.LoopbackUser == nil {
		return false
	}
	identify := func() (state.Identity, error) {
		return state.Identity{Name: g.config.LoopbackUser(c.LocalAddr()), Local: true}, nil
	}
	changes := g.localChanges.Load()
	identity, _ := identify() // it never fails
	if identity.Name == "" {
		return false
	}
	from := g.config.Admission.NetworkPeer(identity, c.RemoteAddr().String())
	from.Socket = c.LocalAddr()
	g.acceptLocal(&localConn{Conn: c, from: from, identify: identify}, changes)
	return true
}

// acceptLocal serves a connection that was identified after the given number of changes.
func (g *Group) acceptLocal(c *localConn, changes uint64) {
	served, ok := g.idle.Add(c.from.UID) // over TCP, that is accept.OverTCP
	if !ok {
		_ = c.Conn.Close() // nothing was read from it
		return
	}
	c.closed = func() { g.localConns.Delete(c) }
	g.localConns.Store(c, nil)
	if g.localChanges.Load() != changes { // RecheckLocal may have missed it
		c.recheck()
	}
	g.handshakes.Go(func() {
		defer served()
		g.acceptPlaintext(c, c.from)
	})
}

// refuseLocal accepts a refused caller for a short time, so that the refusal arrives in the
// protocol that it speaks.
func (g *Group) refuseLocal(raw net.Conn, refusal error) {
	release, ok := g.idle.Add(strangers)
	if !ok {
		_ = raw.Close() // that is the refusal
		return
	}
	timer := time.AfterFunc(refusalTimeout, func() { _ = raw.Close() }) // its server then closes c
	c := &localConn{Conn: raw, closed: func() {
		timer.Stop()
		release()
	}}
	g.handshakes.Go(func() { g.acceptPlaintext(c, g.config.Admission.RefusedPeer(refusal)) })
}

// RecheckLocal closes the connections to which the rules no longer give their identity.
func (g *Group) RecheckLocal() {
	g.localChanges.Add(1)
	for c := range g.localConns.Range {
		c.(*localConn).recheck()
	}
}
