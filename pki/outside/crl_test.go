// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"math/big"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testca"
)

func TestCRL_AcceptsTheFormsThatPeopleHave(t *testing.T) {
	root := testca.Root(t, "ca", func(c *testca.Cert) { c.Subject.Organization, c.Subject.SerialNumber = []string{"Müller"}, "1" })
	alice := root.Client(t, "alice")
	text := root.CRL(t, time.Hour, alice)
	decoded, _ := pem.Decode(text)
	algorithm := pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 10045, 4, 3, 2}}
	//lint:ignore SA1019 its successor cannot write version 1
	first, err := asn1.Marshal(pkix.CertificateList{SignatureAlgorithm: algorithm, TBSCertList: pkix.TBSCertificateList{
		Signature: algorithm, Issuer: root.Subject.ToRDNSequence(), ThisUpdate: time.Now(),
		RevokedCertificates: []pkix.RevokedCertificate{{SerialNumber: alice.SerialNumber, RevocationTime: time.Now()}},
	}})
	must(t, err)
	for name, text := range map[string][]byte{"DER": decoded.Bytes, "from Windows": windows(text), "after its CA": append(testca.PEM(root), text...), "version 1": first} {
		if got, err := parseCRLs([][]byte{text}); err != nil || !got.crls[0].revokes(alice.Certificate, nil) {
			t.Errorf("%s: %v, or alice is not revoked", name, err)
		}
	}
	for name, text := range map[string][]byte{"empty": nil, "a certificate": testca.PEM(root), "one in DER": root.Raw, "cut off": decoded.Bytes[:100]} {
		if _, err := parseCRLs([][]byte{text}); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

func TestCRL_AppliesInTheFileOfTheCAs(t *testing.T) {
	root := testca.Root(t, "ca")
	alice, bob := root.Client(t, "alice"), root.Client(t, "bob")
	path := file(t, append(testca.PEM(root), root.CRL(t, time.Hour, alice)...))
	p := open(t, Config{CAFiles: []string{path}})
	<-p.Changed()
	if a, b := verdict(p, alice), verdict(p, bob); a != "!revoked" || b != "bob" {
		t.Errorf("alice: %q, bob: %q", a, b)
	}
	testca.Write(t, path, append(testca.PEM(root), root.CRL(t, time.Hour, alice, bob)...))
	settle(p)
	if b := verdict(p, bob); b != "!revoked" || len(p.Changed()) != 1 { // the change closes his connections
		t.Errorf("bob after his revocation: %q, %d changes", b, len(p.Changed()))
	}
}

func TestCRL_RevokesByIssuerAndSerialNumber(t *testing.T) {
	root, oldKey, other := testca.Root(t, "ca"), testca.Root(t, "ca"), testca.Root(t, "other")
	below, seven := other.Intermediate(t, "below"), testca.Serial(big.NewInt(7))
	revoked, earlier := root.Client(t, "alice", seven), oldKey.Client(t, "carol")
	lists := file(t, append(root.CRL(t, -time.Hour, revoked, earlier), other.CRL(t, time.Hour, below)...))
	p := open(t, Config{CAFiles: []string{file(t, testca.PEM(root, oldKey, other))}, CRLFile: lists})
	for cert, want := range map[*testca.Cert]string{
		revoked: "!revoked", below.Client(t, "bob"): "!revoked", root.Client(t, "bob"): "bob",
		earlier: "!revoked", other.Client(t, "dave", seven): "dave",
	} {
		if got := verdict(p, cert); got != want {
			t.Errorf("%s from %s: %q, want %q", cert.Subject, cert.Issuer, got, want)
		}
	}
	if n := p.Notices(time.Now()); len(n) != 1 || !strings.Contains(n[0].What, `list of "CN=ca"`) || n[0].Fault {
		t.Errorf("notices: %v", n)
	}
}

func TestCRL_RefusesAllWhileItIsMissing(t *testing.T) {
	root, path := testca.Root(t, "ca"), filepath.Join(t.TempDir(), "crl")
	p := open(t, Config{CAFiles: []string{file(t, testca.PEM(root))}, CRLFile: path})
	if got := verdict(p, root.Client(t, "alice")); got != "!bad_certificate" {
		t.Errorf("without the list: %q", got)
	}
	testca.Write(t, path, root.CRL(t, time.Hour))
	settle(p)
	if got := verdict(p, root.Client(t, "alice")); got != "alice" {
		t.Errorf("with it: %q", got)
	}
}

// respelled returns a CA under another name, as in the lists of cfssl.
func respelled(ca *testca.Cert, keyID []byte) *testca.Cert {
	c := *ca.Certificate
	c.RawSubject, c.Subject, c.SubjectKeyId = nil, pkix.Name{CommonName: "respelled"}, keyID
	return &testca.Cert{Certificate: &c, Key: ca.Key}
}

func TestCRL_BelongsToItsCAByKeyIDOrSignature(t *testing.T) {
	root, other, seven := testca.Root(t, "ca"), testca.Root(t, "other"), testca.Serial(big.NewInt(7))
	below := root.Intermediate(t, "below")
	alice, bob := root.Client(t, "alice", seven), below.Client(t, "bob", seven)
	for name, c := range map[string]struct {
		signer       *testca.Cert
		alice, bob   string
		wantsANotice bool
	}{
		"the key ID":                  {respelled(testca.Root(t, "delegate"), root.SubjectKeyId), "!revoked", "bob", false},
		"the signature":               {respelled(root, []byte{1}), "!revoked", "bob", false},
		"an intermediate's signature": {respelled(below, []byte{1}), "alice", "!revoked", false},
		"another trusted CA":          {respelled(other, []byte{1}), "alice", "bob", false},
		"an unknown CA":               {testca.Root(t, "unknown"), "alice", "bob", true},
	} {
		p := open(t, Config{CAFiles: []string{file(t, testca.PEM(root, other))}, CRLFile: file(t, c.signer.CRL(t, time.Hour, alice))})
		if a, b, n := verdict(p, alice), verdict(p, bob), p.Notices(time.Now()); a != c.alice || b != c.bob || (len(n) == 1) != c.wantsANotice {
			t.Errorf("%s: %q, %q, notices %v", name, a, b, n)
		}
	}
}
