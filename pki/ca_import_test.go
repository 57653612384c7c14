// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/mldsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// externalCA is a CA outside the cluster.
type externalCA struct {
	t    *testing.T
	cert *x509.Certificate
	key  crypto.Signer
}

func newExternalCA(t *testing.T) externalCA {
	t.Helper()
	key := newKey(t)
	root := externalCA{t: t, key: key}
	template := caOf("ACME Root", 20*365*24*time.Hour)
	root.cert = root.sign(template, template, key.Public(), key)
	return root
}

func caOf(name string, life time.Duration) *x509.Certificate {
	return &x509.Certificate{
		SerialNumber: newSerialNumber(), Subject: pkix.Name{CommonName: name, Organization: []string{"ACME"}},
		NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(life),
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign, BasicConstraintsValid: true, IsCA: true,
	}
}

func (c externalCA) sign(template, parent *x509.Certificate, key crypto.PublicKey, signer crypto.Signer) *x509.Certificate {
	c.t.Helper()
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key, signer)
	if err != nil {
		c.t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		c.t.Fatal(err)
	}
	return cert
}

// below returns a CA that c has signed.
func (c externalCA) below(template *x509.Certificate) externalCA {
	key := newKey(c.t)
	return externalCA{c.t, c.sign(template, c.cert, key.Public(), c.key), key}
}

func (c externalCA) keyPEM() []byte {
	c.t.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(c.key)
	if err != nil {
		c.t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

func TestCAImport_ReplacesTheIntermediateWithoutRefusals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 3)
		f.run()
		ctx, first := t.Context(), f.members[0]
		old := first.ca().root
		root := newExternalCA(t)
		between := root.below(caOf("ACME Issuing", 5*365*24*time.Hour))

		raw, err := first.Request(ctx)
		if err != nil {
			t.Fatal(err)
		}
		csr, err := x509.ParseCertificateRequest(raw)
		if err != nil || csr.CheckSignature() != nil {
			t.Fatalf("%v, %v", err, csr.CheckSignature())
		}
		if again, err := f.members[1].Request(ctx); err != nil || !bytes.Contains(again, csr.RawSubjectPublicKeyInfo) {
			t.Errorf("a repeated request has another key: %v", err)
		}
		template := caOf("ACME cleat", 365*24*time.Hour)
		template.MaxPathLenZero = true
		ours := root.sign(template, between.cert, csr.PublicKey, between.key)
		response := EncodePEM(ours, between.cert, root.cert)

		alice := issueFor(t, first, "alice", 2*time.Hour)
		if err := f.members[2].Import(ctx, response, nil, StepIssuing); err != nil {
			t.Fatal(err)
		}
		if err := first.Import(ctx, response, nil, StepIssuing); !errors.Is(err, ErrRotationInProgress) { // a repeated request, whose first response was lost
			t.Errorf("imported again: %v, want ErrRotationInProgress", err)
		}
		pass(time.Second)
		if s := f.caStatus(); s.Rotation == nil || s.Rotation.Step != StepIssuing || pending(s.Rotation) != 0 || !s.Rotation.CrossSigned || s.Roots[0].HasKey {
			t.Fatalf("%+v", s.Rotation)
		}
		bob := issueFor(t, f.members[1], "bob", 2*time.Hour)
		f.verified("issuing", "old", old)
		f.verified("issuing", "company's", root.cert)
		f.accepted("issuing", map[string]tls.Certificate{"alice": alice, "bob": bob})
		if err := first.Resume(ctx, ""); err != nil {
			t.Fatal(err)
		}
		pass(3 * time.Hour)
		if s := f.caStatus(); s.Rotation != nil || len(s.Roots) != 1 || !s.Roots[0].Equal(root.cert) {
			t.Fatalf("the rotation did not end: %+v", s)
		}
		f.verified("afterwards", "company's", root.cert)
		f.accepted("afterwards", nil)

		f.refusesTheRest(root, between)
		f.comesBack(root)
	})
}

// refusesTheRest fails the test if a listener accepts another certificate of the
// external CA.
func (f *fleet) refusesTheRest(root, between externalCA) {
	f.t.Helper()
	stranger := between.below(caOf("ACME other", time.Hour*24*365))
	leaf := root.sign(&x509.Certificate{
		SerialNumber: newSerialNumber(), Subject: pkix.Name{CommonName: "mallory"}, NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(time.Hour),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}, stranger.cert, newKey(f.t).Public(), stranger.key)
	for _, a := range f.members {
		if err := a.trust.verifyClient(tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf, stranger.cert, between.cert}}); RefusalReason(err) != ReasonUnknownAuthority {
			f.t.Errorf("a certificate of the same external CA: %v", err)
		}
	}
}

// comesBack rotates to a root of the cluster's own again. The external CA's key
// cannot cross-sign it, so the rotation pauses until clients have the new root.
func (f *fleet) comesBack(root externalCA) {
	f.t.Helper()
	ctx, first := f.t.Context(), f.members[0]
	if err := first.Rotate(ctx, RotateIntermediate, ""); !errors.Is(err, ErrRotation) || !strings.Contains(err.Error(), "ca import --csr") {
		f.t.Errorf("an intermediate under a root whose key is not here: %v", err)
	}
	if err := first.Rotate(ctx, RotateRoot, ""); err != nil {
		f.t.Fatal(err)
	}
	pass(time.Minute)
	s := f.caStatus()
	if s.Rotation == nil || s.Rotation.Step != StepTrusted || s.Rotation.CrossSigned {
		f.t.Fatalf("the rotation did not pause: %+v", s.Rotation)
	}
	f.verified("before the way back", "company's", root.cert)
	f.verified("before the way back", "own new", s.Roots[1].Certificate)
	if err := first.Resume(ctx, ""); err != nil {
		f.t.Fatal(err)
	}
	pass(3 * time.Hour)
	if s := f.caStatus(); s.Rotation != nil || !s.Roots[0].HasKey {
		f.t.Errorf("the cluster's own CA is not back: %+v", s)
	}
}

func TestCAImport_RefusesUnusableIntermediates(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	root := newExternalCA(t)
	year := 365 * 24 * time.Hour
	usual := root.below(caOf("ACME cleat", year))
	constrained := root.below(func() *x509.Certificate { c := caOf("no CA below", year); c.MaxPathLenZero = true; return c }())
	tooDeep := constrained.below(caOf("below it", year))
	noCA := root.below(func() *x509.Certificate { c := caOf("leaf", year); c.IsCA = false; c.KeyUsage = 0; return c }())
	serverOnly := root.below(func() *x509.Certificate {
		c := caOf("web", year)
		c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
		return c
	}())
	noLists := root.below(func() *x509.Certificate { c := caOf("no lists", year); c.KeyUsage = x509.KeyUsageCertSign; return c }())
	soon := root.below(caOf("soon over", 24*time.Hour))
	odd, err := ecdsa.GenerateKey(elliptic.P224(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	oddOne := externalCA{t, root.sign(caOf("P-224", year), root.cert, odd.Public(), root.key), odd}
	lattice, err := mldsa.GenerateKey(mldsa.MLDSA65())
	if err != nil {
		t.Fatal(err)
	}
	template := caOf("ML-DSA", year)
	latticeRoot := externalCA{t, root.sign(template, template, lattice.Public(), lattice), lattice}
	belowLattice := latticeRoot.below(caOf("below ML-DSA", year))
	own := externalCA{t, root.sign(caOf("ours already", year), root.cert, a.ca().signer.Public(), root.key), a.ca().signer}
	for name, c := range map[string]struct {
		certs []*x509.Certificate
		key   []byte
		want  string
	}{
		"no chain":                      {[]*x509.Certificate{usual.cert}, usual.keyPEM(), "add the whole chain"},
		"another key":                   {[]*x509.Certificate{usual.cert, root.cert}, root.keyPEM(), "does not belong to"},
		"the root first":                {[]*x509.Certificate{root.cert, usual.cert}, root.keyPEM(), "is a root"},
		"not a CA":                      {[]*x509.Certificate{noCA.cert, root.cert}, noCA.keyPEM(), "not a CA's"},
		"too many intermediates":        {[]*x509.Certificate{tooDeep.cert, constrained.cert, root.cert}, tooDeep.keyPEM(), "too many intermediates"},
		"for servers only":              {[]*x509.Certificate{serverOnly.cert, root.cert}, serverOnly.keyPEM(), "incompatible key usage"},
		"may not sign revocation lists": {[]*x509.Certificate{noLists.cert, root.cert}, noLists.keyPEM(), "cRLSign"},
		"about to expire":               {[]*x509.Certificate{soon.cert, root.cert}, soon.keyPEM(), "at least 30 days"},
		"an unsupported curve":          {[]*x509.Certificate{oddOne.cert, root.cert}, oddOne.keyPEM(), "P-224"},
		"an ML-DSA root":                {[]*x509.Certificate{belowLattice.cert, latticeRoot.cert}, belowLattice.keyPEM(), "ML-DSA key"},
		"the current key":               {[]*x509.Certificate{own.cert, root.cert}, own.keyPEM(), "a rotation needs a new key"},
		"no key in PEM":                 {[]*x509.Certificate{usual.cert, root.cert}, []byte("key"), "no private key in PEM"},
		"an encrypted key":              {[]*x509.Certificate{usual.cert, root.cert}, pem.EncodeToMemory(&pem.Block{Type: "ENCRYPTED PRIVATE KEY", Bytes: []byte{1}}), "openssl pkey"},
		"no key and no open request":    {[]*x509.Certificate{usual.cert, root.cert}, nil, "ca import --csr"},
		"no certificate":                {nil, usual.keyPEM(), "contains no certificate"},
	} {
		err := a.Import(t.Context(), EncodePEM(c.certs...), c.key, "")
		if !errors.Is(err, ErrImport) && !errors.Is(err, ErrPublicKey) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
	if a.RotationStep() != "" {
		t.Error("a refused import started a rotation")
	}
	ec, err := x509.MarshalECPrivateKey(usual.key.(*ecdsa.PrivateKey))
	if err != nil {
		t.Fatal(err)
	}
	asOpenssl := slices.Concat(pem.EncodeToMemory(&pem.Block{Type: "EC PARAMETERS", Bytes: []byte{6}}), pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: ec}))
	if err := a.Import(t.Context(), EncodePEM(usual.cert, root.cert), asOpenssl, ""); err != nil {
		t.Fatal(err)
	}
	if err := a.Import(t.Context(), EncodePEM(usual.cert, root.cert), usual.keyPEM(), ""); !errors.Is(err, ErrImport) {
		t.Errorf("requested again: %v", err)
	}
	items, err := c.Ledger.List(t.Context(), ledger.CABucket, nil)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(usual.key)
	if err != nil {
		t.Fatal(err)
	}
	for _, item := range items {
		if bytes.Contains(item.Value, private[40:80]) || bytes.Contains(item.Value, []byte("PRIVATE KEY")) {
			t.Error("the ledger has an unsealed key")
		}
	}
}

func TestCAImport_RefusesNameConstraintsThatExcludeAMember(t *testing.T) {
	f := newFleet(t, 3)
	c := f.configs[2]
	c.Hosts = []string{"10.1.2.3", "three.example.org"}
	f.members[2] = open(t, c)
	root, first := newExternalCA(t), f.members[0]
	excluding := func(change func(*x509.Certificate)) externalCA {
		template := caOf("ACME constrained", 365*24*time.Hour)
		template.PermittedDNSDomainsCritical = true
		change(template)
		return root.below(template)
	}
	_, network, err := net.ParseCIDR("10.0.0.0/8")
	if err != nil {
		t.Fatal(err)
	}
	for want, ca := range map[string]externalCA{
		"10.1.2.3":          excluding(func(c *x509.Certificate) { c.ExcludedIPRanges = []*net.IPNet{network} }),
		"three.example.org": excluding(func(c *x509.Certificate) { c.ExcludedDNSDomains = []string{"example.org"} }),
	} {
		err := first.Import(t.Context(), EncodePEM(ca.cert, root.cert), ca.keyPEM(), "")
		if !errors.Is(err, ErrImport) || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), profile.MemberPrefix+hexid.Padded(3)) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	harmless := excluding(func(c *x509.Certificate) { c.ExcludedDNSDomains = []string{"example.com"} })
	if err := first.Import(t.Context(), EncodePEM(harmless.cert, root.cert), harmless.keyPEM(), ""); err != nil {
		t.Errorf("constraints that exclude no member: %v", err)
	}
}

func TestCAImport_NameConstraintsRefuseALaterNameOfAMember(t *testing.T) {
	for i, where := range []string{"the intermediate", "the CA above it"} {
		synctest.Test(t, func(t *testing.T) {
			f := newFleet(t, 1)
			f.run()
			templates := []*x509.Certificate{caOf("ACME cleat", 365*24*time.Hour), caOf("ACME Issuing", 365*24*time.Hour)}
			templates[i].ExcludedDNSDomains = []string{"example.com"}
			root, a := newExternalCA(t), f.members[0]
			between := root.below(templates[1])
			ca := between.below(templates[0])
			if err := a.Import(t.Context(), EncodePEM(ca.cert, between.cert, root.cert), ca.keyPEM(), StepIssuing); err != nil {
				t.Fatal(err)
			}
			pass(time.Second)
			if _, err := a.PrepareReload([]string{"lb.example.com"}, 0); !errors.Is(err, ErrName) || !strings.Contains(err.Error(), `"lb.example.com"`) {
				t.Fatalf("with constraints in %s: %v", where, err)
			}
			install, err := a.PrepareReload([]string{"lb.example.org"}, 0)
			if err != nil {
				t.Fatalf("a name that %s allows: %v", where, err)
			}
			install()
		})
	}
}

// padded returns the template of a CA with an extension of that size.
func padded(name string, size int) *x509.Certificate {
	c := caOf(name, 365*24*time.Hour)
	c.ExtraExtensions = []pkix.Extension{{Id: []int{2, 999, 1}, Value: make([]byte, size)}}
	return c
}

func TestCAImport_RefusesChainsThatListenersWouldRefuse(t *testing.T) {
	a, root := open(t, testConfig(t)), newExternalCA(t)
	between := root.below(padded("ACME Issuing", 8<<10))
	longName := externalCA{t: t, key: newKey(t)}
	template := caOf(strings.Repeat("x", 8<<10), 365*24*time.Hour)
	longName.cert = longName.sign(template, template, longName.key.Public(), longName.key)
	for name, chain := range map[string][]externalCA{
		"one intermediate":           {root.below(padded("ACME cleat", maxChainBytes)), root},
		"two intermediates":          {between.below(padded("ACME cleat", 8<<10)), between, root},
		"with the leaf":              {root.below(padded("ACME cleat", maxChainBytes-1<<10)), root},
		"with the cross-signed root": {longName.below(padded("ACME cleat", 0)), longName},
	} {
		var certs []byte
		for _, c := range chain {
			certs = append(certs, EncodePEM(c.cert)...)
		}
		err := a.Import(t.Context(), certs, chain[0].keyPEM(), "")
		if !errors.Is(err, ErrImport) || !strings.Contains(err.Error(), "members refuse chains above 16384") {
			t.Errorf("%s: %v", name, err)
		}
	}
	if a.RotationStep() != "" {
		t.Error("a refused import started a rotation")
	}
}

func TestCAImport_LargestAcceptedChainPassesTheListeners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 2)
		f.run()
		root, first := newExternalCA(t), f.members[0]
		for size := maxChainBytes; first.RotationStep() == ""; size -= 32 {
			ca := root.below(padded("ACME cleat", size))
			if err := first.Import(t.Context(), EncodePEM(ca.cert, root.cert), ca.keyPEM(), StepIssuing); err != nil && size < 12<<10 {
				t.Fatalf("with %d more bytes: %v", size, err)
			}
		}
		pass(time.Second)
		for _, a := range f.members {
			chain, err := x509.ParseCertificates(slices.Concat(a.own.identity.Load().certificate.Certificate...))
			if err != nil || len(chain) != 3 || chain[1].Subject.CommonName != "ACME cleat" {
				t.Fatalf("%s has no chain with the imported intermediate and a cross-signed root: %v", a.config.Name, err)
			}
			if err := first.PeerListenerTLS().VerifyConnection(tls.ConnectionState{PeerCertificates: chain}); err != nil {
				t.Error(err)
			}
			if left := maxChainBytes - chainSize(chain); left < 8192/8 {
				t.Errorf("%d bytes are left, too few for a client's largest RSA key", left)
			}
		}
	})
}

func TestCAImport_TriesTheNewestNamesOfEachMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 2)
		issue := func(host string) {
			signFor(t, f.members[0], Peer, profile.MemberSubject(f.configs[1].ClusterID, 2, []string{host}), 0, time.Hour)
		}
		check := func(want ...string) {
			t.Helper()
			subjects, err := f.members[0].memberSubjects(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			var hosts []string
			for _, s := range subjects[1:] { // the first is the member that imports
				hosts = append(hosts, s.SANs[0])
			}
			slices.Sort(hosts)
			if !slices.Equal(hosts, want) {
				t.Errorf("names %q, want %q", hosts, want)
			}
		}
		issue("a.example")
		issue("b.example") // in the same second
		issue("c.example")
		check("a.example", "b.example", "c.example")
		time.Sleep(time.Second)
		issue("d.example")
		check("d.example")
	})
}

func TestCAImport_ReadsFilesAsNotepadSavesThem(t *testing.T) {
	a, root := open(t, testConfig(t)), newExternalCA(t)
	ca := root.below(caOf("ACME cleat", 365*24*time.Hour))
	saved := func(text []byte) []byte {
		return append([]byte("\ufeff"), bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n"))...)
	}
	if err := a.Import(t.Context(), saved(EncodePEM(ca.cert, root.cert)), saved(ca.keyPEM()), ""); err != nil {
		t.Error(err)
	}
}

func FuzzParseSigner(f *testing.F) {
	f.Add([]byte("-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"))
	f.Add([]byte("-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA\n-----END RSA PRIVATE KEY-----\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if signer, err := parseSigner(text); err == nil && signer == nil {
			t.Error("no key and no error")
		}
	})
}
