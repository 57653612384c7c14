// SPDX-License-Identifier: Apache-2.0

package api

import (
	"crypto/x509"
	"net"
	"sync"
	"unique"

	"github.com/cleatd/cleat/api/internal/admission"
)

// tlsConns are the open TLS connections by client certificate, so that they can
// be closed when the certificate is revoked.
type tlsConns struct {
	mu  sync.Mutex
	all map[*admission.Conn]tlsConn // under mu
}

type tlsConn struct {
	raw         net.Conn // under TLS
	certificate encodedCertificate
}

// encodedCertificate is in DER, which takes a sixth of the memory of a parsed one.
type encodedCertificate = unique.Handle[string]

func (t *tlsConns) add(c *admission.Conn, added tlsConn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.all == nil {
		t.all = map[*admission.Conn]tlsConn{}
	}
	t.all[c] = added
}

func (t *tlsConns) remove(c *admission.Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.all, c)
}

func (t *tlsConns) byCertificate() map[encodedCertificate][]net.Conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	found := map[encodedCertificate][]net.Conn{}
	for _, c := range t.all {
		found[c.certificate] = append(found[c.certificate], c.raw)
	}
	return found
}

// revokedError refuses a certificate that was revoked during its handshake. Its
// reason is the one that the handshake itself gives.
type revokedError struct{}

func (revokedError) Error() string  { return "tls: the client certificate was revoked" }
func (revokedError) Reason() string { return "revoked" }

var errRevoked = revokedError{}

// trackTLS registers a connection. It returns false if the certificate was
// revoked since it was checked: CloseRevoked may have run before the connection
// was registered.
func (s *Server) trackTLS(c *admission.Conn, raw net.Conn, certificate *x509.Certificate) bool {
	if s.config.CertificateRevoked == nil {
		return true
	}
	c.OnClose = func() { s.tlsConns.remove(c) }
	s.tlsConns.add(c, tlsConn{raw, unique.Make(string(certificate.Raw))})
	return !s.config.CertificateRevoked(certificate)
}

// CloseRevoked closes the TLS connections whose certificates were revoked, with
// their requests and streams. Call it whenever Config.CertificateRevoked
// changes its answer for a certificate; new connections are refused by the
// handshake.
func (s *Server) CloseRevoked(revoked func(*x509.Certificate) bool) {
	for encoded, conns := range s.tlsConns.byCertificate() {
		certificate, err := x509.ParseCertificate([]byte(encoded.Value())) // as the handshake did
		if err == nil && !revoked(certificate) {
			continue
		}
		for _, raw := range conns {
			_ = raw.Close() // without a TLS close_notify, which could wait for a client that hangs
		}
	}
}
