// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/pemtext"
)

func parseCAs(texts [][]byte) (*content, error) {
	cas, err := pemtext.Certificates(texts[0])
	var raw []string
	for _, ca := range cas {
		raw = append(raw, string(ca.Raw))
	}
	return &content{certificates: cas, pool: certificate.Pool(cas...), digest: digestOf(raw)}, err
}

// parsePair accepts the chain in any order. The key is in the last text.
func parsePair(texts [][]byte) (*content, error) {
	rest, err := pemtext.Certificates(texts[0])
	if err != nil {
		return nil, err
	}
	key, err := findKey(texts[len(texts)-1])
	if err != nil {
		return nil, err
	}
	var pair tls.Certificate
	if !slices.ContainsFunc(rest, func(c *x509.Certificate) bool {
		pair, err = tls.X509KeyPair(certificate.Encode(c), key)
		return err == nil
	}) {
		return nil, fmt.Errorf("the key fits none of the certificates (%w)", err)
	}
	chain := []*x509.Certificate{pair.Leaf}
	for rest = slices.DeleteFunc(rest, pair.Leaf.Equal); len(rest) > 0; {
		last := chain[len(chain)-1]
		next := rest[max(0, slices.IndexFunc(rest, func(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, last.RawIssuer) }))]
		chain, rest, pair.Certificate = append(chain, next), slices.DeleteFunc(rest, next.Equal), append(pair.Certificate, next.Raw)
	}
	// The certificate is its own root here, so this checks only its time and usage.
	if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: certificate.Pool(pair.Leaf)}); err != nil {
		return nil, fmt.Errorf("clients would refuse it as a server's: %w", err)
	}
	return &content{certificates: chain, pair: &pair}, nil
}

func findKey(text []byte) ([]byte, error) {
	blocks, err := pemtext.Blocks(text)
	if err != nil {
		return nil, fmt.Errorf("the key cannot be read: %w", err)
	}
	for _, block := range blocks {
		if strings.Contains(block.Type+block.Headers["Proc-Type"], "ENCRYPTED") {
			return nil, errors.New("the key has a passphrase: remove that with openssl pkey")
		}
		if strings.HasSuffix(block.Type, "PRIVATE KEY") {
			return pem.EncodeToMemory(block), nil
		}
	}
	return nil, fmt.Errorf("there is no private key, only %q: set key-file to the key's file", blocks[0].Type)
}

// crl is a revocation list. Its signature is not checked: the administrator has put it in
// place, and it can only refuse.
type crl struct {
	issuer     string
	serials    map[string]bool
	nextUpdate time.Time // may be zero
}

// revokes ignores the issuer's key: after a CA has replaced that, its list still covers
// the certificates of the old one.
func (l crl) revokes(c *x509.Certificate) bool {
	return l.serials[c.SerialNumber.String()] && l.issuer == c.Issuer.String()
}

// parseCRLs reads one list in DER, or any number in PEM.
func parseCRLs(texts [][]byte) (*content, error) {
	blocks := []*pem.Block{{Type: "X509 CRL", Bytes: texts[0]}}
	if text := texts[0]; len(text) < 2 || text[0] != 0x30 || text[1] < 0x80 {
		var err error
		if blocks, err = pemtext.Blocks(text); err != nil {
			return nil, err
		}
	}
	var parsed content
	var revoked []string
	for _, block := range blocks {
		if block.Type != "X509 CRL" {
			continue
		}
		l, err := parseCRL(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("revocation list %d: %w", len(parsed.crls)+1, err)
		}
		for serial := range l.serials {
			revoked = append(revoked, l.issuer+" "+serial)
		}
		parsed.crls = append(parsed.crls, l)
	}
	if len(parsed.crls) == 0 {
		return nil, fmt.Errorf("it contains no revocation list, only %q", blocks[0].Type)
	}
	parsed.digest = digestOf(revoked)
	return &parsed, nil
}

func parseCRL(der []byte) (crl, error) {
	//lint:ignore SA1019 its successor refuses version 1, which openssl ca writes by default
	list, err := x509.ParseDERCRL(der)
	if err != nil {
		return crl{}, errors.New("it is corrupt, or no revocation list")
	}
	var issuer pkix.Name
	issuer.FillFromRDNSequence(&list.TBSCertList.Issuer)
	l := crl{issuer: issuer.String(), serials: map[string]bool{}, nextUpdate: list.TBSCertList.NextUpdate}
	for _, entry := range list.TBSCertList.RevokedCertificates {
		l.serials[entry.SerialNumber.String()] = true
	}
	return l, nil
}
