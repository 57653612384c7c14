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

	"github.com/cleatd/cleat/internal/testca"
	"github.com/cleatd/cleat/pki"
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
	return slices.ContainsFunc(c.revoked, cert.Equal)
}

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
		"not yet valid":            {first.Client(t, "alice", testca.Valid(time.Hour, 2*time.Hour)), "!expired"},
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

func TestRules_NameUsers(t *testing.T) {
	root := testca.Root(t, "ca")
	files := []string{file(t, testca.PEM(root))}
	for _, c := range []struct{ rules, names, want string }{
		{"app-*", "app-1", "app-1"},
		{"app-*", "my-app-1", "!name_not_allowed"},
		{"a.c", "abc", "!name_not_allowed"},
		{"r*", "root", "!name_not_allowed"},
		{"* root", "root", "root"},
		{"{*}.example.org", "web.example.org", "web"},
		{"{*}.example.org", "root.example.org", "!name_not_allowed"},
		{"*", "alice spiffe://example.org/a", "alice"},
		{"* spiffe://example.org/*", "alice spiffe://example.org/a", "spiffe://example.org/a"},
		{"spiffe://example.org/*", "spiffe://example.org.evil/a", "!name_not_allowed"},
		{"spiffe://example.org/sa/{*}", "spiffe://other/x spiffe://example.org/sa/web", "web"},
		{"spiffe://example.org/sa/{*}", "spiffe://example.org/sa/root", "!name_not_allowed"},
		{"spiffe://example.org/sa/{*} root", "spiffe://example.org/sa/root", "!name_not_allowed"},
		{"spiffe://example.org/ops/{root}", "spiffe://example.org/ops/root", "root"},
		{"urn:user:{*}", "urn:user:bob", "bob"},
	} {
		if got := verdict(open(t, Config{CAFiles: files, Users: strings.Fields(c.rules)}), root.Client(t, c.names)); got != c.want {
			t.Errorf("%s by %s: %q, want %q", c.names, c.rules, got, c.want)
		}
	}
	posing := root.Client(t, "", func(c *testca.Cert) { c.Subject.CommonName = "spiffe://example.org/a" })
	if got := verdict(open(t, Config{CAFiles: files, Users: []string{"spiffe://example.org/*"}}), posing); got != "!name_not_allowed" {
		t.Errorf("a common name passes as a URI name: %q", got)
	}
}

func TestRules_ApplyToTheirFile(t *testing.T) {
	ops, apps := testca.Root(t, "ops"), testca.Root(t, "apps")
	files := []string{file(t, testca.PEM(ops)), file(t, testca.PEM(apps))}
	p := open(t, Config{CAFiles: files, Users: []string{"guest", files[0] + "=root", files[1] + "=app-*"}})
	for cert, want := range map[*testca.Cert]string{
		ops.Client(t, "root"): "root", ops.Client(t, "guest"): "guest", ops.Client(t, "app-1"): "!name_not_allowed",
		apps.Client(t, "root"): "!name_not_allowed", apps.Client(t, "guest"): "guest", apps.Client(t, "app-1"): "app-1",
	} {
		if got := verdict(p, cert); got != want {
			t.Errorf("%s from %s: %q, want %q", cert.Subject, cert.Issuer, got, want)
		}
	}
	for entries, want := range map[string]string{
		"/c=x": "is not in trusted-ca-file", "/a=x": "no pattern applies to /b", "* /a": "is no pattern", "{a}{b}": "is no pattern", "a{": "is no pattern",
	} {
		if err := CheckRules([]string{"/a", "/b"}, strings.Fields(entries)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", entries, err, want)
		}
	}
}

func FuzzRules(f *testing.F) {
	f.Add("spiffe://a/{*}", "root")
	f.Add("/a=r*", "root")
	f.Fuzz(func(t *testing.T, entry, name string) {
		rules, _ := parseRules([]string{"/a"}, []string{entry})
		leaf := new(x509.Certificate)
		leaf.Subject.CommonName = name
		if user, _ := userOf(rules["/a"], leaf); !strings.Contains(name, user) || user == "root" && !strings.Contains(entry, "root") {
			t.Errorf("%q by %q is %q", name, entry, user)
		}
	})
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
