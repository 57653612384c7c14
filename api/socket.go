// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/api/internal/admission"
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
		s.acceptPlaintext(c, s.admission.SocketCaller(identity, -1))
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
	if from.Refusal() != nil {
		s.metrics.socketRefused.Inc()
		s.log.Warn("socket: caller refused", "err", from.Refusal())
	}
	s.acceptPlaintext(c, from)
}

// acceptPlaintext detects the protocol, and hands the connection to its server.
func (s *Server) acceptPlaintext(c net.Conn, from *admission.Caller) {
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
		s.socketGRPC.handOff(&admission.Conn{Conn: replayed, Caller: from})
		return
	}
	accepted := &admission.Conn{Conn: replayed, Caller: from}
	s.admission.AddConn(accepted)
	s.handOffHTTP(accepted)
}

func (s *Server) socketCaller(c net.Conn) (*admission.Caller, error) {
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
		return s.admission.RefusedCaller(status.Errorf(codes.PermissionDenied, "cleat: uid %d may not use this socket: %v", p.UID, err)), nil
	}
	return s.admission.SocketCaller(identity, int64(p.UID)), nil
}
