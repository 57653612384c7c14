// SPDX-License-Identifier: Apache-2.0

package certificate

import (
	"crypto/x509"
	"os"
	"slices"
	"strings"

	"github.com/cleatd/cleat/internal/pemtext"
)

// MemberProtocol is the ALPN name by which a client asks for the member's own certificate,
// in place of an outside one. It accompanies h2 or http/1.1, and alone stands for the latter.
const MemberProtocol = "cleat-member/1"

// HasClusterRoot reports whether a cluster has made one of the roots in a file. A client
// that trusts it needs the member's certificate.
func HasClusterRoot(file string) bool {
	text, _ := os.ReadFile(file) // the caller reports a bad file
	roots, _ := pemtext.Certificates(text)
	return slices.ContainsFunc(roots, func(c *x509.Certificate) bool { return strings.HasPrefix(c.Subject.CommonName, "cleat root ") })
}

// Client is the holder of a certificate that a handshake has accepted.
type Client struct {
	User   string
	Issuer string // the outside CA; empty for the cluster's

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
