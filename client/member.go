// SPDX-License-Identifier: Apache-2.0

package client

import (
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/reason"
)

var (
	// ErrToken means that a text is not a token that a client can log in with.
	ErrToken = reason.New(reason.LoginTokenMalformed, "client: not a token")
	// ErrCluster means that the server is not a member of the cluster to which the
	// token or the bundle belongs.
	ErrCluster = reason.New(reason.ServerOfOtherCluster, "client: not a member of this cluster")
)

// memberURI matches the URI that only members' certificates contain.
var memberURI = regexp.MustCompile(`^spiffe://[0-9a-f]{16}/member/[0-9a-f]{16}$`)

// verifyMember checks that the certificate is a member's, not one of another service
// with the same CA. The name or address does not matter.
func verifyMember(chain []*x509.Certificate, roots *x509.CertPool) error {
	if len(chain) == 0 {
		return fmt.Errorf("%w: it shows no certificate", ErrCluster)
	}
	leaf := chain[0]
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots:         roots,
		Intermediates: certificate.Pool(chain[1:]...),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	})
	if err != nil {
		return fmt.Errorf("%w: %w%s", ErrCluster, err, explainExpiredCA(chain, err))
	}
	if !isMember(leaf) {
		return fmt.Errorf("%w: the certificate of %q is not a member's", ErrCluster, leaf.Subject.CommonName)
	}
	return nil
}

// explainExpiredCA returns advice if the verification failed because the server's CA has
// expired, else "". A new login would not help then.
func explainExpiredCA(chain []*x509.Certificate, err error) string {
	invalid, is := errors.AsType[x509.CertificateInvalidError](err)
	if !is || invalid.Reason != x509.Expired {
		return ""
	}
	// The member's certificate expires with its intermediate, and is checked first.
	for _, c := range append([]*x509.Certificate{invalid.Cert}, chain[:min(len(chain), 2)]...) {
		if c.IsCA && time.Now().After(c.NotAfter) {
			return fmt.Sprintf("; the server's CA expired at %s: "+
				"if this machine's clock is right, run cleatctl status on a member, which says how to replace the CA",
				c.NotAfter.UTC().Format(time.RFC3339))
		}
	}
	return ""
}

func isMember(leaf *x509.Certificate) bool {
	return len(leaf.URIs) == 1 && memberURI.MatchString(leaf.URIs[0].String())
}

// CheckServer refuses a server that poses as a member: its certificate has a member's
// name or address, but is not a member's. The caller has verified the chain and the name.
// The members are those that the cluster has last reported.
//
// An endpoint that the user chose or the login guessed may be a proxy with a member's name.
// At such an endpoint CheckServer refuses only a certificate from ACME. The error is
// ErrCluster or ErrBundle.
func (b *Bundle) CheckServer(leaf *x509.Certificate, chosen bool) error {
	if isMember(leaf) {
		return nil
	}
	about, err := b.info()
	if err != nil {
		return err
	}
	if about.Members == nil && !about.Fixed && !slices.Equal(about.Endpoints, reachableEndpoints(nil, about.Door)) {
		about.Members = about.Endpoints // an older bundle, whose endpoints are not the guess
	}
	reported := slices.ContainsFunc(about.Endpoints, func(e string) bool { return slices.Contains(about.Members, e) })
	if (chosen || about.Fixed || !reported) && !issuedByACME(leaf) {
		return nil
	}
	hosts := []string{"localhost", "127.0.0.1", "::1"} // of every member
	for _, endpoint := range about.Members {
		if parsed, err := url.Parse(endpoint); err == nil {
			hosts = append(hosts, parsed.Hostname())
		}
	}
	for _, host := range hosts {
		if leaf.VerifyHostname(host) == nil {
			return fmt.Errorf("%w: the server's certificate %s has the member's name %s, "+
				"but was issued to another service", ErrCluster, leaf.SerialNumber, host)
		}
	}
	return nil
}

// issuedByACME reads the extension in which smallstep's CA names the provisioner.
func issuedByACME(leaf *x509.Certificate) bool {
	return slices.ContainsFunc(leaf.Extensions, func(e pkix.Extension) bool {
		var provisioner struct {
			Type int
			Name []byte
		}
		if !e.Id.Equal(asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 37476, 9000, 64, 1}) {
			return false
		}
		_, err := asn1.Unmarshal(e.Value, &provisioner)
		return err == nil && string(provisioner.Name) == "acme"
	})
}

// parseToken returns the digest of the root certificate: cleat1.<root
// digest>.<secret>.
func parseToken(token string) ([sha256.Size]byte, error) {
	var digest [sha256.Size]byte
	parts := strings.Split(token, ".")
	if len(parts) != 3 || parts[0] != "cleat1" {
		return digest, fmt.Errorf("%w: it is not of the form cleat1.….…; it may be cut off", ErrToken)
	}
	for _, part := range parts[1:] {
		raw, err := base64.RawURLEncoding.Strict().DecodeString(part)
		if err != nil || len(raw) != len(digest) {
			return digest, fmt.Errorf("%w: a part of it is not 32 bytes in base64url; it may be cut off", ErrToken)
		}
	}
	raw, _ := base64.RawURLEncoding.DecodeString(parts[1]) // it was read above
	copy(digest[:], raw)
	return digest, nil
}
