// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
)

// A connection with a client certificate is registered while it is idle, so that it
// can be closed when the certificate becomes invalid. A connection with a request is
// closed after the response: a client that revokes its own certificate must learn that
// this worked. What a request may do with a certificate is checked in the ledger.
//
//	handshake ── registered ── verified ── request: not registered ── response: registered, checked again
//
// It is registered before each check, since CloseRevoked may have run just before.

// trackingCertificate returns the TLS configuration for this connection, which
// registers it.
func (c *clientConn) trackingCertificate(d *Server, config *tls.Config) *tls.Config {
	own := config.Clone()
	own.VerifyConnection = func(s tls.ConnectionState) error {
		if len(s.PeerCertificates) != 0 {
			c.certificate = s.PeerCertificates[0]
			c.limiter.idle.Store(c, c.certificate)
		}
		err := config.VerifyConnection(s)
		if reason := pki.RefusalReason(err); reason != "" { // net/http would not report it
			d.authority.AuditDenial(context.Background(), audit.Denial{Listener: "ca", Reason: reason, Remote: c.RemoteAddr().String(), Err: err})
		}
		return err
	}
	own.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if slices.Equal(hello.SupportedProtos, []string{certificate.MemberProtocol}) {
			own.NextProtos = nil // net/http would close a connection with that protocol
		}
		return nil, c.acquireSlot(hello.Context())
	}
	return own
}

// trackConnection updates the registration. net/http calls it in the connection's
// own goroutine.
func (s *Server) trackConnection(conn net.Conn, state http.ConnState) {
	c := conn.(*tls.Conn).NetConn().(*clientConn)
	switch {
	case c.certificate == nil:
	case state != http.StateIdle:
		s.limiter.idle.Delete(c)
	default:
		s.limiter.idle.Store(c, c.certificate)
		if s.authority.Revoked(c.certificate) {
			_ = c.Close() // the response was sent
		}
	}
}

// CloseRevoked closes the connections whose certificates have become invalid; those
// with a request after the response. New ones fail in the handshake.
func (s *Server) CloseRevoked(revoked func(*x509.Certificate) bool) {
	s.limiter.idle.Range(func(c, shown any) bool {
		if revoked(shown.(*x509.Certificate)) {
			_ = c.(*clientConn).Close() // it has no request
		}
		return true
	})
}

// listener accepts the connections that the limiter admits.
type listener struct {
	net.Listener
	server *Server
	config *tls.Config
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		from := addressOf(c.RemoteAddr().String())
		if !l.server.limiter.admit(from, time.Now()) {
			_ = c.Close() // no TLS alert: nothing was sent yet
			continue
		}
		conn := &clientConn{Conn: c, limiter: l.server.limiter, from: from}
		return tls.Server(conn, conn.trackingCertificate(l.server, l.config)), nil
	}
}

// clientConn holds a slot from the client's hello until the server's first response,
// which is all the computation that a handshake costs. It holds none while it waits
// for the network.
type clientConn struct {
	net.Conn
	limiter     *limiter
	from        netip.Addr
	certificate *x509.Certificate // of the client, nil: none; used by the connection's own goroutine

	hasSlot atomic.Bool
	closed  atomic.Bool
}

func (c *clientConn) acquireSlot(ctx context.Context) error {
	select {
	case c.limiter.slots <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	c.hasSlot.Store(true)
	return nil
}

func (c *clientConn) releaseSlot() {
	if c.hasSlot.Swap(false) {
		<-c.limiter.slots
	}
}

func (c *clientConn) Write(b []byte) (int, error) {
	c.releaseSlot()
	return c.Conn.Write(b)
}

func (c *clientConn) Close() error {
	c.releaseSlot()
	if !c.closed.Swap(true) {
		c.limiter.release(c.from)
	}
	return c.Conn.Close()
}
