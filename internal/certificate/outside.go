// SPDX-License-Identifier: Apache-2.0

package certificate

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
	"time"
)

// MemberProtocol is the ALPN name by which a client asks for the member's own certificate,
// in place of an outside one. It accompanies h2 or http/1.1, and alone stands for the latter.
const MemberProtocol = "cleat-member/1"

// TrustsCluster reports whether a client has a cluster's root, and so needs the member's
// certificate. It recognizes an imported root by the chain of the client's own certificate.
// The configuration must have GetClientCertificate.
func TrustsCluster(config *tls.Config) bool {
	own, err := config.GetClientCertificate(nil)
	if err != nil || config.RootCAs == nil {
		return false
	}
	chain, _ := x509.ParseCertificates(slices.Concat(own.Certificate...)) // the server reports a bad one
	issued := len(chain) > 0 && strings.HasPrefix(chain[0].Issuer.CommonName, "cleat intermediate ")
	//lint:ignore SA1019 it omits only the system's roots
	return slices.ContainsFunc(config.RootCAs.Subjects(), func(root []byte) bool {
		return bytes.Contains(root, []byte("cleat root ")) ||
			issued && slices.ContainsFunc(chain, func(c *x509.Certificate) bool { return bytes.Equal(c.RawIssuer, root) })
	})
}

// Client is the holder of a certificate that a handshake has accepted.
type Client struct {
	User   string
	Issuer string // the outside CA; empty for the cluster's

	// Anonymous means that the certificate only admits the client, and does not authenticate it.
	Anonymous bool

	// Wildcard means that every pattern which gives the certificate its user has a wildcard.
	Wildcard bool

	// NotBefore and NotAfter are those of the first certificate to expire that the client sends,
	// ignoring those with a short lifetime if there are others. They are zero for the cluster CA.
	NotBefore, NotAfter time.Time

	// Check reports whether an outside certificate still stands for that user, and if not,
	// whether it was revoked. Its expiry does not count.
	Check func() (trusted, revoked bool)
}

// Holder returns a name for the subject of an outside certificate.
func Holder(c *x509.Certificate) string {
	switch {
	case len(c.URIs) > 0:
		return c.URIs[0].String()
	case c.Subject.CommonName != "":
		return c.Subject.CommonName
	case len(c.DNSNames) > 0:
		return c.DNSNames[0]
	}
	return c.Subject.String()
}

// IsSelfSigned reports whether c is a root. Old roots lack IsCA, and a CA that has replaced
// its key may have signed the new one under the same name.
func IsSelfSigned(c *x509.Certificate) bool {
	return c.CheckSignature(c.SignatureAlgorithm, c.RawTBSCertificate, c.Signature) == nil
}
