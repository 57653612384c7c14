// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/state"
)

// ServeSocket serves a Unix socket in plaintext until Stop, and closes it. It
// returns nil after Stop, otherwise why the socket can no longer be used.
func (s *Server) ServeSocket(l net.Listener) error {
	return s.serve(l, s.acceptSocket)
}

// ServeTrusted is ServeSocket for a listener in this process. All its callers
// have the same identity.
func (s *Server) ServeTrusted(l net.Listener, identity state.Identity) error {
	return s.serve(l, func(c net.Conn) {
		s.acceptPlaintext(c, &caller{identity: identity, usage: s.admission.newUsage(&s.admission.socket, 1), uid: -1})
	})
}

// acceptSocket asks the kernel who is calling. A refused caller is accepted too,
// so that the refusal arrives in the protocol that it speaks.
func (s *Server) acceptSocket(c net.Conn) {
	from, err := s.socketCaller(c)
	if err != nil {
		s.log.Warn("socket: no peer credentials", "err", err)
		_ = c.Close()
		return
	}
	if from.refusal != nil {
		s.metrics.socketRefused.Inc()
		s.log.Warn("socket: caller refused", "err", from.refusal)
	}
	s.acceptPlaintext(c, from)
}

// acceptPlaintext detects the protocol, and hands the connection to its server.
func (s *Server) acceptPlaintext(c net.Conn, from *caller) {
	_ = c.SetReadDeadline(time.Now().Add(handshakeTimeout)) // if this fails, so does the read
	unhook := context.AfterFunc(s.handshakes.silent, func() { _ = c.Close() })
	http2, replayed, err := accept.DetectHTTP2(c)
	unhook()
	if err != nil {
		_ = c.Close() // the client sent nothing
		return
	}
	_ = c.SetReadDeadline(time.Time{}) // as above
	if http2 {
		s.socketGRPC.handOff(&conn{Conn: replayed, caller: from})
		return
	}
	accepted := &conn{Conn: replayed, caller: from}
	s.admission.addConn(accepted)
	s.handOffHTTP(accepted)
}

func (s *Server) socketCaller(c net.Conn) (*caller, error) {
	unixConn, ok := c.(*net.UnixConn)
	if !ok {
		return nil, fmt.Errorf("api: %T is not a Unix socket connection", c)
	}
	p, err := accept.PeerOf(unixConn)
	if err != nil {
		return nil, err
	}
	identity, err := s.config.AuthorizeSocketUser(p.UID, p.GIDs)
	if err != nil {
		return &caller{usage: s.admission.newUsage(&s.admission.socket, 1), refusal: status.Errorf(codes.PermissionDenied, "cleat: uid %d may not use this socket: %v", p.UID, err)}, nil
	}
	return &caller{identity: identity, usage: s.admission.newUsage(&s.admission.socket, 1), uid: int64(p.UID)}, nil
}
