// SPDX-License-Identifier: Apache-2.0

// Package testca makes the certificates of a PKI other than the cluster's, for tests.
package testca

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
)

// Cert is a certificate with its key.
type Cert struct {
	*x509.Certificate
	Key   crypto.Signer
	Chain []*x509.Certificate // itself and its intermediates; empty for a root
}

// Change alters a certificate before it is signed.
type Change func(*Cert)

// Valid sets the period of validity, relative to now.
func Valid(from, to time.Duration) Change {
	return func(c *Cert) { c.NotBefore, c.NotAfter = time.Now().Add(from), time.Now().Add(to) }
}

// Serial sets the serial number.
func Serial(n *big.Int) Change { return func(c *Cert) { c.SerialNumber = n } }

// Root returns a new root.
func Root(t testing.TB, name string, changes ...Change) *Cert {
	t.Helper()
	return (*Cert)(nil).Intermediate(t, name, changes...)
}

// Intermediate returns a new CA below this one.
func (c *Cert) Intermediate(t testing.TB, name string, changes ...Change) *Cert {
	t.Helper()
	return c.sign(t, &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}, changes)
}

// Client returns a client's certificate. The names are separated by spaces, and are URIs
// or the common name.
func (c *Cert) Client(t testing.TB, names string, changes ...Change) *Cert {
	t.Helper()
	template := &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	for name := range strings.FieldsSeq(names) {
		if uri, err := url.Parse(name); err == nil && uri.Scheme != "" {
			template.URIs = append(template.URIs, uri)
		} else {
			template.Subject.CommonName = name
		}
	}
	return c.sign(t, template, changes)
}

// Server returns a certificate for a server with that name at 127.0.0.1.
func (c *Cert) Server(t testing.TB, name string, changes ...Change) *Cert {
	t.Helper()
	return c.sign(t, &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}, changes)
}

func (c *Cert) sign(t testing.TB, template *x509.Certificate, changes []Change) *Cert {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	made := &Cert{Certificate: template, Key: key}
	for _, change := range append([]Change{Valid(-time.Hour, 24*time.Hour)}, changes...) {
		change(made)
	}
	parent := c
	if c == nil {
		parent = made
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent.Certificate, made.Key.Public(), parent.Key)
	must(t, err)
	made.Certificate, err = x509.ParseCertificate(der)
	must(t, err)
	if c != nil {
		made.Chain = append([]*x509.Certificate{made.Certificate}, c.Chain...)
	}
	return made
}

// CRL returns a list of this CA in PEM, which expires after that time.
func (c *Cert) CRL(t testing.TB, left time.Duration, revoked ...*Cert) []byte {
	t.Helper()
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now().Add(-48 * time.Hour), NextUpdate: time.Now().Add(left)}
	for _, r := range revoked {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, x509.RevocationListEntry{SerialNumber: r.SerialNumber, RevocationTime: list.ThisUpdate})
	}
	der, err := x509.CreateRevocationList(rand.Reader, list, c.Certificate, c.Key)
	must(t, err)
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

// WithKey returns the key and the chain in PEM.
func (c *Cert) WithKey(t testing.TB) []byte {
	t.Helper()
	text, err := certificate.EncodeWithKey(c.Key, c.Chain...)
	must(t, err)
	return text
}

// Pair returns the key and the chain for crypto/tls.
func (c *Cert) Pair() *tls.Certificate {
	pair := &tls.Certificate{PrivateKey: c.Key, Leaf: c.Certificate}
	for _, each := range c.Chain {
		pair.Certificate = append(pair.Certificate, each.Raw)
	}
	return pair
}

// PEM returns the certificates without their chains.
func PEM(certs ...*Cert) (text []byte) {
	for _, c := range certs {
		text = append(text, certificate.Encode(c.Certificate)...)
	}
	return text
}

// Write replaces a file atomically, and returns its path.
func Write(t testing.TB, path string, text []byte) string {
	t.Helper()
	must(t, os.WriteFile(path+".new", text, 0o600))
	must(t, os.Rename(path+".new", path))
	return path
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
