// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"crypto/x509"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testca"
)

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
		{"spiffe://example.org/sa/{*}", "spiffe://example.org/sa/web", "web"},
		{"spiffe://example.org/sa/{*}", "spiffe://other/x spiffe://example.org/sa/web", "!name_not_allowed"},
		{"* spiffe://example.org/sa/{*}", "alice spiffe://example.org/sa/web urn:x", "!name_not_allowed"},
		{"spiffe://example.org/{*}", "spiffe://example.org/", "!name_not_allowed"},
		{"spiffe://*", "spiffe://example.org", "!name_not_allowed"},
		{"spiffe://*", "spiffe://example.org/a/b", "spiffe://example.org/a/b"},
		{"spiffe://{*}", "spiffe://example.org/a/b", "example.org/a/b"},
		{"spiffe://example.org/*/sa/{*}", "spiffe://example.org/ns/prod/sa/web", "web"},
		{"spiffe://*.example.org/sa/{*}", "spiffe://eu.example.org/sa/web", "web"},
		{"spiffe://*.example.org/sa/{*}", "spiffe://other.test/x.example.org/sa/web", "!name_not_allowed"},
		{"spiffe://{*}.example.org/sa/*", "spiffe://other.test/x.example.org/sa/web", "!name_not_allowed"},
		{"https://*.example.org/{*}", "https://other.test?x.example.org/web", "!name_not_allowed"},
		{"https://*.example.org/{*}", "urn:x https://a.example.org/web", "web"},
		{"{}", "alice", ""},
		{"{}", "root spiffe://example.org/", ""},
		{"{} app-*", "app-1", "app-1"},
		{"{} app-*", "admin", ""},
		{"müller-*", "müller-1", "müller-1"},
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
		if user, _ := userOf(rules["/a"], leaf); !strings.Contains(name, user.name) || user.name == "root" && !strings.Contains(entry, "root") {
			t.Errorf("%q by %q is %q", name, entry, user.name)
		}
	})
}

func TestRules_RefuseASigningCertificateAsAnSVID(t *testing.T) {
	root := testca.Root(t, "ca")
	p := open(t, Config{CAFiles: []string{file(t, testca.PEM(root))}, Users: []string{"spiffe://example.org/*"}})
	for name, change := range map[string]testca.Change{
		"CA":          func(c *testca.Cert) { c.IsCA, c.BasicConstraintsValid = true, true },
		"keyCertSign": func(c *testca.Cert) { c.KeyUsage = x509.KeyUsageCertSign },
		"cRLSign":     func(c *testca.Cert) { c.KeyUsage = x509.KeyUsageCRLSign },
	} {
		if got := verdict(p, root.Client(t, "spiffe://example.org/a", change)); got != "!name_not_allowed" {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestRules_ListAUserOnlyByAPatternThatSpellsItOut(t *testing.T) {
	root := testca.Root(t, "ca")
	files := []string{file(t, testca.PEM(root)), file(t, testca.PEM(testca.Root(t, "other")))}
	for _, c := range []struct {
		rules, names string
		wildcard     bool
	}{
		{"", "ops", true},
		{"o*", "ops", true},
		{"o*", "o*", true},
		{"ops", "ops", false},
		{"* ops", "ops", false},
		{"* " + files[1] + "=ops", "ops", true},
		{"{*}.example.org ops", "ops.example.org", true},
		{"{*}.example.org {ops}.example.org", "ops.example.org", false},
		{"* spiffe://a/{ops}", "ops", true},
		{"spiffe://a/{*} ops", "spiffe://a/ops", true},
		{"spiffe://a/{*} spiffe://a/{ops}", "spiffe://a/ops", false},
		{"spiffe://*/{ops}", "spiffe://a/ops", true},
		{"spiffe://*/{ops} spiffe://a/{ops}", "spiffe://a/ops", false},
	} {
		p := open(t, Config{CAFiles: files, Users: strings.Fields(c.rules)})
		if client, err := p.Identify(root.Client(t, c.names).Chain); err != nil || client.Wildcard != c.wildcard {
			t.Errorf("%s by %s: %+v, %v", c.names, c.rules, client, err)
		}
	}
}

func TestRules_ReportAdministratorsBehindAWildcard(t *testing.T) {
	files := []string{file(t, testca.PEM(testca.Root(t, "ca")))}
	for patterns, want := range map[string]string{
		"":                                      `"admin", "spiffe://a/ops"`,
		"* admin":                               `"spiffe://a/ops"`,
		"a* spiffe://ops/{admin}":               `"admin"`,
		"spiffe://a/{a*} spiffe://a/{admin}":    "",
		"spiffe://a/*":                          `"spiffe://a/ops"`,
		"{a*}.example.org":                      `"admin"`,
		"app-* root spiffe://b/* {}":            "",
		"spiffe://*/operator/{admin}":           `"admin"`,
		"spiffe://*/{admin} spiffe://b/{admin}": "",
	} {
		got := ""
		for _, n := range open(t, Config{CAFiles: files, Users: strings.Fields(patterns)}).AdministratorNotices([]string{"admin", "root", "spiffe://a/ops"}) {
			_, got, _ = strings.Cut(n.What, "role root: ")
		}
		if got != want {
			t.Errorf("%s: %s, want %s", patterns, got, want)
		}
	}
}
