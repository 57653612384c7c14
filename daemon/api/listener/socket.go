// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"context"
	"net"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/state"
)

// ServeSocket serves a Unix socket until Close, and then returns nil.
func (g *Group) ServeSocket(l net.Listener) error {
	return g.serve(l, g.acceptSocket)
}

// ServeTrusted is ServeSocket for a listener in this process. All its callers
// have the same identity.
func (g *Group) ServeTrusted(l net.Listener, identity state.Identity) error {
	return g.serve(l, func(c net.Conn) {
		g.acceptPlaintext(c, g.config.Admission.SocketPeer(identity, -1))
	})
}

// acceptSocket asks the kernel who is calling.
func (g *Group) acceptSocket(c net.Conn) {
	p, err := accept.PeerOf(c)
	if err != nil {
		g.config.Logger.Warn("socket: no peer credentials", "err", err)
		_ = c.Close()
		return
	}
	identify := func() (state.Identity, error) { return g.config.AuthorizeSocketUser(p.UID, p.GIDs) }
	changes := g.localChanges.Load()
	identity, err := identify()
	if err != nil {
		refusal := status.Errorf(codes.PermissionDenied, "cleat: uid %d may not use this socket: %v", p.UID, err)
		g.socketRefused.Inc()
		g.warnings.Do(func() { g.config.Logger.Warn("socket: caller refused", "err", refusal) })
		g.refuseLocal(c, refusal)
		return
	}
	from := g.config.Admission.SocketPeer(identity, int64(p.UID))
	from.Socket = c.LocalAddr()
	if !identity.Local {
		g.acceptPlaintext(c, from)
		return
	}
	g.acceptLocal(&localConn{Conn: c, from: from, identify: identify}, changes)
}

func (g *Group) acceptPlaintext(c net.Conn, from *admission.Peer) {
	g.handOffPlaintext(c, from, g.config.SocketGRPC)
}

// handOffPlaintext gives a connection to server if it speaks HTTP/2, else to the HTTP server.
func (g *Group) handOffPlaintext(c net.Conn, from *admission.Peer, server *GRPC) {
	_ = c.SetReadDeadline(time.Now().Add(handshakeTimeout)) // if this fails, so does the read
	unhook := context.AfterFunc(g.silent, func() { _ = c.Close() })
	http2, replayed, err := accept.DetectHTTP2(c)
	unhook()
	if err != nil {
		_ = c.Close() // the client sent nothing
		return
	}
	_ = c.SetReadDeadline(time.Time{}) // as above
	if http2 {
		server.HandOff(&admission.Conn{Conn: replayed, Peer: from})
		return
	}
	accepted := &admission.Conn{Conn: replayed, Peer: from}
	g.config.Admission.AddConn(accepted)
	g.config.HTTP.handOff(accepted)
}
