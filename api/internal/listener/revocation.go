// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"crypto/x509"
	"net"
	"unique"

	"github.com/cleatd/cleat/api/internal/admission"
)

// tlsConn is an open TLS connection, which is closed when its certificate is revoked.
type tlsConn struct {
	raw         net.Conn // under TLS
	certificate encodedCertificate
}

// encodedCertificate is in DER, which takes a sixth of the memory of a parsed one.
type encodedCertificate = unique.Handle[string]

// revokedError refuses a certificate that was revoked during its handshake. Its
// reason is the one that the handshake itself gives.
type revokedError struct{}

func (revokedError) Error() string  { return "tls: the client certificate was revoked" }
func (revokedError) Reason() string { return "revoked" }

// trackTLS registers a connection. It returns false if the certificate was
// revoked since it was checked: CloseRevoked may have run before the connection
// was registered.
func (g *Group) trackTLS(c *admission.Conn, raw net.Conn, certificate *x509.Certificate) bool {
	if g.config.CertificateRevoked == nil {
		return true
	}
	c.OnClose = func() { g.tlsConns.Delete(c) }
	g.tlsConns.Store(c, tlsConn{raw, unique.Make(string(certificate.Raw))})
	return !g.config.CertificateRevoked(certificate)
}

// CloseRevoked closes the TLS connections whose certificates were revoked.
func (g *Group) CloseRevoked(revoked func(*x509.Certificate) bool) {
	byCertificate := map[encodedCertificate][]net.Conn{}
	for _, open := range g.tlsConns.Range {
		c := open.(tlsConn)
		byCertificate[c.certificate] = append(byCertificate[c.certificate], c.raw)
	}
	for encoded, conns := range byCertificate {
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
func (g *Group) TLSConns() (n int) {
	for range g.tlsConns.Range {
		n++
	}
	return n
}
