// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"math/big"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/test/support/testca"
)

// cluster has signed no certificate.
type cluster struct {
	member  *testca.Cert
	revoked []*x509.Certificate
}

func (c *cluster) ClientListenerTLS() *tls.Config {
	return &tls.Config{
		MinVersion:       tls.VersionTLS13,
		GetCertificate:   func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.member.Pair(), nil },
		VerifyConnection: func(tls.ConnectionState) error { return &refusal{pki.ReasonUnknownAuthority, "not the cluster's"} },
	}
}

func (c *cluster) RevokedOutside(cert *x509.Certificate) bool {
	return slices.ContainsFunc(c.revoked, func(r *x509.Certificate) bool {
		return r.Issuer.CommonName == cert.Issuer.CommonName && r.SerialNumber.Cmp(cert.SerialNumber) == 0
	})
}

func (c *cluster) IsOwnCA(cert *x509.Certificate) bool { return cert.Subject.CommonName == "cluster" }

func open(t *testing.T, c Config) *Port {
	t.Helper()
	if err := CheckRules(c.CAFiles, c.Users); err != nil {
		t.Fatal(err)
	}
	return Open(c, &cluster{member: testca.Root(t, "cluster").Server(t, "member")}, slog.New(slog.DiscardHandler))
}

func file(t *testing.T, text []byte) string {
	t.Helper()
	return testca.Write(t, filepath.Join(t.TempDir(), "file.pem"), text)
}

// verdict returns the user, or the reason of the refusal after an exclamation mark.
func verdict(p *Port, c *testca.Cert) string {
	client, err := p.Identify(c.Chain)
	if why := (*refusal)(nil); errors.As(err, &why) {
		return "!" + why.reason
	}
	return client.User
}

func TestAdmit_VerifiesTheChain(t *testing.T) {
	first, second := testca.Root(t, "first"), testca.Root(t, "second")
	below := second.Intermediate(t, "below")
	alone := below.Client(t, "alice")
	alone.Chain = alone.Chain[:1]
	constrained := first.Intermediate(t, "constrained", func(c *testca.Cert) { c.PermittedURIDomains = []string{"example.org"} })
	p := open(t, Config{CAFiles: []string{file(t, testca.PEM(testca.Root(t, "unused"))), file(t, testca.PEM(first, second))}})
	for name, c := range map[string]struct {
		cert *testca.Cert
		want string
	}{
		"below a root":             {first.Client(t, "alice"), "alice"},
		"below an intermediate":    {below.Client(t, "alice"), "alice"},
		"without any usage":        {first.Client(t, "alice", func(c *testca.Cert) { c.ExtKeyUsage = nil }), "alice"},
		"without a name":           {first.Client(t, ""), ""},
		"with a line break":        {first.Client(t, "", func(c *testca.Cert) { c.Subject.CommonName = "alice\n" }), "alice\n"},
		"without its intermediate": {alone, "!unknown_authority"},
		"of a namesake of a root":  {testca.Root(t, "first").Client(t, "alice"), "!unknown_authority"},
		"signed by a client":       {first.Client(t, "bob").Client(t, "alice"), "!unknown_authority"},
		"for servers only":         {first.Server(t, "alice"), "!wrong_usage"},
		"expired":                  {first.Client(t, "alice", testca.Valid(-2*time.Hour, -time.Hour)), "!expired"},
		"not yet valid":            {first.Client(t, "alice", testca.Valid(time.Hour, 2*time.Hour)), "!not_yet_valid"},
		"an expired intermediate":  {first.Intermediate(t, "old", testca.Valid(-2*time.Hour, -time.Hour)).Client(t, "alice"), "!expired"},
		"beyond name constraints":  {constrained.Client(t, "alice spiffe://example.com/a"), "!bad_certificate"},
		"root":                     {first.Client(t, "root"), "!name_not_allowed"},
		"a long name":              {first.Client(t, strings.Repeat("a", maxUserBytes+1)), "!name_not_allowed"},
		"a member's URI":           {first.Client(t, "alice spiffe://a/b spiffe://0123456789abcdef/member/0123456789abcdef"), "!bad_certificate"},
	} {
		if got := verdict(p, c.cert); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

func TestAdmit_KeepsTheClustersOwnRefusals(t *testing.T) {
	root := testca.Root(t, "ca")
	revoked := &refusal{pki.ReasonRevoked, "revoked"}
	p := open(t, Config{CAFiles: []string{file(t, testca.PEM(root))}})
	if _, err := p.Admit(root.Client(t, "alice").Chain, revoked); err != revoked {
		t.Errorf("got %v", err)
	}
}

func TestIdentify_NamesTheMissingSetting(t *testing.T) {
	if _, err := open(t, Config{}).Identify(testca.Root(t, "ca").Client(t, "alice").Chain); err == nil || !strings.Contains(err.Error(), caSetting) {
		t.Errorf("got %v", err)
	}
}

func TestRevocation_SparesARootWithTheSameSerialNumber(t *testing.T) {
	one := testca.Serial(big.NewInt(1))
	root := testca.Root(t, "ca", one)
	gone, namesake, kept := root.Client(t, "gone", one), root.Client(t, "ca", one), root.Client(t, "kept")
	files := []string{file(t, testca.PEM(root))}
	byList, byCommand := open(t, Config{CAFiles: files, CRLFile: file(t, root.CRL(t, time.Hour, gone))}), open(t, Config{CAFiles: files})
	byCommand.cluster.(*cluster).revoked = gone.Chain
	for _, p := range []*Port{byList, byCommand} {
		if a, b, c := verdict(p, gone), verdict(p, namesake), verdict(p, kept); a != "!revoked" || b != "!revoked" || c != "kept" {
			t.Errorf("%q, %q, %q", a, b, c)
		}
	}
}

func TestRevocation_HoldsForAnIntermediateInTheBundle(t *testing.T) {
	root := testca.Root(t, "ca")
	for _, below := range []*testca.Cert{root.Intermediate(t, "below"), root.Intermediate(t, "ca")} {
		p := open(t, Config{CAFiles: []string{file(t, testca.PEM(root, below))}})
		p.cluster.(*cluster).revoked = below.Chain
		if got := verdict(p, below.Client(t, "alice")); got != "!revoked" {
			t.Errorf("%s: %q", below.Subject, got)
		}
	}
}

func TestAdmit_RefusesADroppedRootOfTheCluster(t *testing.T) {
	root := testca.Root(t, "cluster")
	if got := verdict(open(t, Config{CAFiles: []string{file(t, testca.PEM(root))}}), root.Client(t, "alice")); got != "!revoked" {
		t.Errorf("got %q", got)
	}
}

func TestClient_ExpiresWithItsIntermediate(t *testing.T) {
	root := testca.Root(t, "ca", testca.Valid(-time.Hour, time.Minute))
	p := open(t, Config{CAFiles: []string{file(t, testca.PEM(root))}})
	for _, validity := range []testca.Change{testca.Valid(-2*time.Hour, time.Hour), testca.Valid(-1000*time.Hour, 48*time.Hour)} {
		below := root.Intermediate(t, "below", validity)
		alice := below.Client(t, "alice") // for a day
		client, err := p.Identify(alice.Chain)
		must(t, err)
		if s := certificate.Summarize(alice.Certificate, client); s.Name != "alice" || !s.NotBefore.Equal(below.NotBefore) || !s.NotAfter.Equal(below.NotAfter) {
			t.Errorf("got %+v", s)
		}
	}
}

func TestClient_IsCheckedAgainstTheCurrentTrust(t *testing.T) {
	root := testca.Root(t, "ca")
	alice, config := root.Client(t, "app-alice"), Config{CAFiles: []string{file(t, testca.PEM(root))}}
	p := open(t, config)
	client, err := p.Identify(alice.Chain)
	if err != nil || client.Issuer != "ca" {
		t.Fatal(client, err)
	}
	expect := func(when string, wantTrusted, wantRevoked bool) {
		t.Helper()
		if trusted, revoked := client.Check(); trusted != wantTrusted || revoked != wantRevoked {
			t.Errorf("%s: trusted %v, revoked %v", when, trusted, revoked)
		}
	}
	expect("at first", true, false)
	p.Configure(Config{CAFiles: config.CAFiles, Users: []string{"app-{*}"}})
	expect("as another user", false, false)
	p.Configure(Config{})
	expect("without its CA", false, false)
	p.Configure(config)
	expect("with it again", true, false)
	p.cluster.(*cluster).revoked = alice.Chain
	expect("revoked", false, true)
}
