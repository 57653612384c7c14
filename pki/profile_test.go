// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"strings"
	"testing"

	"github.com/cleatd/cleat/pki/internal/profile"
)

// weakCSR requests a certificate for an RSA key of 1024 bits, which crypto/rsa no
// longer creates.
const weakCSR = `-----BEGIN CERTIFICATE REQUEST-----
MIIBTzCBuQIBADAQMQ4wDAYDVQQDDAVhbGljZTCBnzANBgkqhkiG9w0BAQEFAAOB
jQAwgYkCgYEArv78WlJ8umPnq4q4lTwwn7yzyb0pxupMdhJwYMkcdhEYv9uHIaX7
GrQV/NoXo4JB/QZ7ljonfEGfKC6yIkQleD+IW4QJSIqGX+bf4eViOGLEigrYseNf
sHJp1lQlnybFQwMnHssTjTfGmUWy7OkTJErav28UM6RIOKZMybdB2oUCAwEAAaAA
MA0GCSqGSIb3DQEBCwUAA4GBAFyJYAG+vRmXkNBkcGuZVNjhVG078HXpAWNSjjFR
zyKH8uagJGbsK+1xr95PAFyNLMSuccRIOOZZclMAeD5tRrJGFK1rI5JVVz6Fyrhm
WyPuInS7YlnQlEbxBZNyc8Dwe/SssXpXAhC1DaA9l2L5DeDcYszWShEZ8onkUeyg
SaWZ
-----END CERTIFICATE REQUEST-----`

func weakRequest(t testing.TB) *x509.CertificateRequest {
	t.Helper()
	block, _ := pem.Decode([]byte(weakCSR))
	csr, err := x509.ParseCertificateRequest(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	return csr
}

// Any request is either refused with a reason, or gets a certificate that contains
// only what its profile allows.
func FuzzIssue(f *testing.F) {
	c := testConfig(f)
	a := open(f, c)
	key := newKey(f)
	for _, r := range []*x509.CertificateRequest{
		request(f, key, named("alice")),
		request(f, key, named("ali\x00ce")),
		request(f, key, x509.CertificateRequest{DNSNames: []string{"a.example.org", "*"}}),
		weakRequest(f),
	} {
		f.Add(r.Raw, "client")
		f.Add(r.Raw, "server")
	}
	f.Fuzz(func(t *testing.T, der []byte, p string) {
		csr, err := x509.ParseCertificateRequest(der)
		if err != nil {
			return
		}
		chain, err := a.Issue(t.Context(), csr, Profile(p), 0)
		if err != nil {
			for _, expected := range []error{ErrCertificateRequest, ErrPublicKey, ErrName, ErrTTL, ErrProfile} {
				if errors.Is(err, expected) {
					return
				}
			}
			t.Fatalf("unexpected error %v", err)
		}
		leaf := chain[0]
		if leaf.IsCA || len(leaf.URIs)+len(leaf.EmailAddresses) != 0 || len(leaf.ExtKeyUsage) != 1 ||
			strings.HasPrefix(leaf.Subject.CommonName, profile.MemberPrefix) {
			t.Fatalf("issued a certificate with more than the profile allows: %+v", leaf.Subject)
		}
	})
}
