// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"crypto/x509"
	"net"
	"net/http"
	"time"
	"unique"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/certificate"
)

// tlsConn is an open TLS connection, which is closed when its certificate is revoked.
type tlsConn struct {
	raw         net.Conn           // the connection below the TLS layer
	certificate encodedCertificate // set if the cluster CA has issued it; otherwise outside is set
	outside     *certificate.Client
	http2       *budget.Drainable // nil with HTTP/1.1

	summary unique.Handle[certificate.Summary]
	reloads bool // see certificate.Connection
}

// drainTimeout is the time for the requests in flight on a connection whose CA is no longer
// trusted. Its client may have renewed its certificate with the new CA long ago.
const drainTimeout = 400 * time.Millisecond

// encodedCertificate is in DER, which takes a sixth of the memory of a parsed one.
type encodedCertificate = unique.Handle[string]

// revokedError refuses a certificate that was revoked during its handshake. Its
// reason is the one that the handshake itself gives.
type revokedError struct{}

func (revokedError) Error() string  { return "tls: the client certificate was revoked" }
func (revokedError) Reason() string { return "revoked" }

// trackTLS registers a connection, and gives its peer the certificate. It returns false if
// that was revoked since it was checked: CloseRevoked may have run before the connection
// was registered.
func (g *Group) trackTLS(c *admission.Conn, open tlsConn, leaf *x509.Certificate) bool {
	if open.outside == nil {
		if g.config.CertificateRevoked == nil {
			return true
		}
		open.certificate = unique.Make(string(leaf.Raw))
	}
	open.summary = unique.Make(certificate.Summarize(leaf, open.outside))
	c.Peer.Certificate = &admission.Certificate{Revoked: func() bool { return open.revoked(g.config.CertificateRevoked) }}
	c.OnClose = func() { g.tlsConns.Delete(c) }
	g.tlsConns.Store(c, open)
	if open.outside != nil {
		trusted, _ := open.outside.Check()
		return trusted
	}
	return !g.config.CertificateRevoked(leaf)
}

// revoked reports whether the connection's certificate is revoked. check decides that for
// those of the cluster CA.
func (c tlsConn) revoked(check func(*x509.Certificate) bool) bool {
	if c.outside != nil {
		_, revoked := c.outside.Check()
		return revoked
	}
	leaf, err := x509.ParseCertificate([]byte(c.certificate.Value())) // as the handshake did
	return err != nil || check(leaf)
}

// CloseRevoked closes the TLS connections whose certificates were revoked, and those of
// outside certificates that are no longer trusted.
func (g *Group) CloseRevoked(revoked func(*x509.Certificate) bool) {
	byCertificate := map[encodedCertificate][]net.Conn{}
	for conn, open := range g.tlsConns.Range {
		if c := open.(tlsConn); c.outside != nil {
			c.checkOutside(conn.(*admission.Conn).Peer)
		} else {
			byCertificate[c.certificate] = append(byCertificate[c.certificate], c.raw)
		}
	}
	for encoded, conns := range byCertificate {
		if !(tlsConn{certificate: encoded}).revoked(revoked) {
			continue
		}
		for _, raw := range conns {
			_ = raw.Close() // without a TLS close_notify, which could wait for a client that hangs
		}
	}
}

func (c tlsConn) checkOutside(from *admission.Peer) {
	switch trusted, revoked := c.outside.Check(); {
	case trusted:
	case revoked:
		_ = c.raw.Close() // as in CloseRevoked
	default:
		time.AfterFunc(drainTimeout, func() { _ = c.raw.Close() })
		if c.http2 != nil {
			go c.http2.GoAway() // it returns when the connection is closed, at the latest
		} else {
			from.Drain()
		}
	}
}

// closeDraining is GOAWAY for HTTP/1.1: it makes a response the last of a draining connection.
func closeDraining(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if from, err := admission.HTTPPeerOf(r.Context()); err == nil && from.Draining() {
			w.Header().Set("Connection", "close")
		}
		next.ServeHTTP(w, r)
	})
}

// Connections yields the open connections that CloseRevoked checks.
func (g *Group) Connections(yield func(certificate.Connection) bool) {
	for conn, open := range g.tlsConns.Range {
		c := open.(tlsConn)
		if !yield(certificate.Connection{Summary: c.summary.Value(), Remote: conn.(*admission.Conn).Peer.Remote, Reloads: c.reloads}) {
			return
		}
	}
}

// Peers yields who is at the other end of each connection that Connections yields.
func (g *Group) Peers(yield func(*admission.Peer) bool) {
	for conn := range g.tlsConns.Range {
		if !yield(conn.(*admission.Conn).Peer) {
			return
		}
	}
}

// TLSConns returns the number of open connections that CloseRevoked checks.
func (g *Group) TLSConns() (n int) {
	for range g.tlsConns.Range {
		n++
	}
	return n
}
