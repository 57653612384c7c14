// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cleatd/cleat/internal/certificate"
)

const crlBlock = "X509 CRL"

var oidAuthorityKeyID = asn1.ObjectIdentifier{2, 5, 29, 35}

// crl is a revocation list. It needs no valid signature, because the administrator has put
// it in place and it can only refuse certificates.
//
// A list belongs to a CA if it has the CA's name, key ID or signature. None of these is
// enough alone: cfssl omits parts of the name, lists of version 1 have no key ID, and after
// a CA has replaced its key, its list still covers the certificates of the old one.
type crl struct {
	issuer  string
	keyID   []byte // may be empty
	serials map[string]bool
	signed  *pkix.CertificateList // without the parsed entries
}

// parseCRLs reads one list in DER, or any number in PEM.
func parseCRLs(texts [][]byte) (*content, error) {
	blocks := []*pem.Block{{Type: crlBlock, Bytes: texts[0]}}
	if text := texts[0]; len(text) < 2 || text[0] != 0x30 || text[1] < 0x80 {
		var err error
		blocks, err = certificate.PEMBlocks(text)
		if err != nil {
			return nil, err
		}
	}
	var parsed content
	var revoked []string
	for _, block := range blocks {
		if block.Type != crlBlock {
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
	l := crl{issuer: issuer.String(), keyID: authorityKeyID(list.TBSCertList.Extensions), serials: map[string]bool{}, signed: list}
	for _, entry := range list.TBSCertList.RevokedCertificates {
		l.serials[entry.SerialNumber.String()] = true
	}
	list.TBSCertList.RevokedCertificates = nil
	return l, nil
}

func authorityKeyID(extensions []pkix.Extension) []byte {
	var authority struct {
		KeyID []byte `asn1:"optional,tag:0"`
	}
	for _, e := range extensions {
		if e.Id.Equal(oidAuthorityKeyID) {
			_, _ = asn1.Unmarshal(e.Value, &authority) // the name and the signature still identify the CA
		}
	}
	return authority.KeyID
}

// revokes reports whether the list revokes c. The CAs may include the issuer of c.
func (l crl) revokes(c *x509.Certificate, cas []*x509.Certificate) bool {
	if !l.serials[c.SerialNumber.String()] {
		return false
	}
	return l.namesIssuerOf(c) || slices.ContainsFunc(cas, func(ca *x509.Certificate) bool {
		return bytes.Equal(ca.RawSubject, c.RawIssuer) && l.belongsTo(ca)
	})
}

// appliesToAny reports whether the list belongs to one of the CAs, or to the issuer of one.
func (l crl) appliesToAny(cas []*x509.Certificate) bool {
	named := func(ca *x509.Certificate) bool { return l.names(ca.Subject, ca.SubjectKeyId) || l.namesIssuerOf(ca) }
	return slices.ContainsFunc(cas, named) || slices.ContainsFunc(cas, l.belongsTo) // signatures are slow, so they come last
}

// namesIssuerOf reports whether the list has the name or the key ID of c's issuer.
func (l crl) namesIssuerOf(c *x509.Certificate) bool { return l.names(c.Issuer, c.AuthorityKeyId) }

// belongsTo reports whether the list has the name, the key ID or the signature of the CA.
func (l crl) belongsTo(ca *x509.Certificate) bool {
	//lint:ignore SA1019 as in parseCRL
	return l.names(ca.Subject, ca.SubjectKeyId) || ca.CheckCRLSignature(l.signed) == nil
}

func (l crl) names(name pkix.Name, keyID []byte) bool {
	return l.issuer == name.String() || len(keyID) > 0 && bytes.Equal(l.keyID, keyID)
}

// maxRecentCAs limits the memory of recentCAs.
const maxRecentCAs = 64

// recentCAs remembers the intermediates that clients have sent. They are in no file, so only
// these show that the list of an intermediate has an effect.
type recentCAs struct {
	mu    sync.Mutex
	certs []*x509.Certificate // oldest first
}

func (r *recentCAs) add(cas []*x509.Certificate) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, ca := range cas {
		r.certs = append(slices.DeleteFunc(r.certs, ca.Equal), ca)
	}
	r.certs = slices.Delete(r.certs, 0, max(0, len(r.certs)-maxRecentCAs))
}

func (r *recentCAs) list() []*x509.Certificate {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.certs)
}
