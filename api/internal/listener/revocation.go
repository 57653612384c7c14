// SPDX-License-Identifier: Apache-2.0

package listener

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
func (g *Group) trackTLS(c *admission.Conn, raw net.Conn, certificate *x509.Certificate) bool {
	if g.config.CertificateRevoked == nil {
		return true
	}
	c.OnClose = func() { g.tlsConns.remove(c) }
	g.tlsConns.add(c, tlsConn{raw, unique.Make(string(certificate.Raw))})
	return !g.config.CertificateRevoked(certificate)
}

// CloseRevoked closes the TLS connections whose certificates were revoked.
func (g *Group) CloseRevoked(revoked func(*x509.Certificate) bool) {
	for encoded, conns := range g.tlsConns.byCertificate() {
		certificate, err := x509.ParseCertificate([]byte(encoded.Value())) // as the handshake did
		if err == nil && !revoked(certificate) {
			continue
		}
		for _, raw := range conns {
			_ = raw.Close() // without a TLS close_notify, which could wait for a client that hangs
		}
	}
}

// TLSConns returns the number of open connections that CloseRevoked checks.
func (g *Group) TLSConns() int {
	g.tlsConns.mu.Lock()
	defer g.tlsConns.mu.Unlock()
	return len(g.tlsConns.all)
}
