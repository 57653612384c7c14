// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"crypto/tls"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/test/support/testca"
)

// settle polls as often as a change needs.
func settle(p *Port) {
	p.poll()
	p.poll()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// served returns the name in the certificate that a client gets.
func served(t *testing.T, p *Port, hello tls.ClientHelloInfo) string {
	t.Helper()
	config, err := p.TLS().GetConfigForClient(&hello)
	must(t, err)
	if config.GetCertificate != nil {
		return "member"
	}
	return config.Certificates[0].Leaf.Subject.CommonName
}

// The kubelet writes a new directory, and replaces the link to it.
func TestSource_FollowsTheKubelet(t *testing.T) {
	dir, old, next := t.TempDir(), testca.Root(t, "old"), testca.Root(t, "next")
	mount := func(root *testca.Cert) {
		must(t, os.Symlink(filepath.Dir(file(t, testca.PEM(root))), dir+"/..new"))
		must(t, os.Rename(dir+"/..new", dir+"/..data"))
	}
	mount(old)
	must(t, os.Symlink("..data/file.pem", dir+"/ca.crt"))
	p := open(t, Config{CAFiles: []string{dir + "/ca.crt"}})
	<-p.Changed()
	mount(next)
	settle(p)
	if a, b := verdict(p, old.Client(t, "a")), verdict(p, next.Client(t, "b")); a != "!unknown_authority" || b != "b" || len(p.Changed()) != 1 {
		t.Errorf("%q, %q, %d changes", a, b, len(p.Changed()))
	}
}

func TestSource_IgnoresABundleThatIsBeingWritten(t *testing.T) {
	first, second := testca.Root(t, "first"), testca.Root(t, "second")
	path := file(t, testca.PEM(first, second))
	p := open(t, Config{CAFiles: []string{path}})
	<-p.Changed()
	for _, text := range [][]byte{nil, testca.PEM(second), testca.PEM(second, first)} {
		must(t, os.WriteFile(path, text, 0o600))
		p.poll()
	}
	p.poll()
	if len(p.Changed()) != 0 || len(p.Notices(time.Now())) != 0 {
		t.Errorf("the trust has changed; notices: %v", p.Notices(time.Now()))
	}
}

// A list of 8 MiB took a member with 128 MiB to 164 MiB.
func TestSource_RefusesAFileThatASmallMemberCannotLoad(t *testing.T) {
	text := append(testca.Root(t, "ca").CRL(t, time.Hour), strings.Repeat("#", 2<<20)...)
	if errs := Check(Config{}, Config{CRLFile: file(t, text)}); len(errs) != 1 || !strings.Contains(errs[0].Error(), "at most 2 MiB") {
		t.Errorf("got %v", errs)
	}
}

func TestSource_KeepsTheLastGoodPair(t *testing.T) {
	root := testca.Root(t, "ca")
	old, next := root.Server(t, "old"), root.Server(t, "next")
	config := Config{CertFile: file(t, testca.PEM(old)), KeyFile: file(t, old.WithKey(t))}
	p := open(t, config)
	for want, write := range map[string]func(){
		"the key fits none": func() { testca.Write(t, config.CertFile, testca.PEM(next)) },
		"cut off":           func() { testca.Write(t, config.CertFile, testca.PEM(next)[:100]) },
		"no such file":      func() { must(t, os.Remove(config.CertFile)) },
		"incompatible key usage": func() {
			testca.Write(t, config.CertFile, testca.PEM(root.Client(t, "client", func(c *testca.Cert) { c.Key = old.Key })))
		},
		"expired": func() {
			testca.Write(t, config.CertFile, testca.PEM(root.Server(t, "late", testca.Valid(-2*time.Hour, -time.Hour), func(c *testca.Cert) { c.Key = old.Key })))
		},
	} {
		write()
		settle(p)
		p.Configure(config)
		n := p.Notices(time.Now())
		if got := served(t, p, tls.ClientHelloInfo{}); got != "old" || len(n) != 1 || !strings.Contains(n[0].What, want) || n[0].Fault {
			t.Errorf("%s: serves %s, notices %v", want, got, n)
		}
		if a, b := Check(Config{}, config), Check(config, config); len(a) != 1 || len(b) != 0 {
			t.Errorf("%s: as a new setting %v, as an old one %v", want, a, b)
		}
	}
	testca.Write(t, config.CertFile, testca.PEM(next))
	testca.Write(t, config.KeyFile, next.WithKey(t))
	settle(p)
	if got := served(t, p, tls.ClientHelloInfo{}); got != "next" || len(p.Notices(time.Now())) != 0 {
		t.Errorf("serves %s, notices %v", got, p.Notices(time.Now()))
	}
}

func TestPort_ChoosesTheServerCertificate(t *testing.T) {
	p := open(t, Config{CertFile: file(t, testca.Root(t, "ca").Server(t, "outside").WithKey(t))})
	for _, c := range []struct{ name, protocol, want string }{
		{"", "h2", "outside"}, {"outside", "h2", "outside"}, {"other", "h2", "outside"}, {"member", "h2", "member"}, {"outside", certificate.MemberProtocol, "member"},
	} {
		if got := served(t, p, tls.ClientHelloInfo{ServerName: c.name, SupportedProtos: []string{c.protocol}}); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

// Clients that use OpenSSL accept the common name of a certificate without DNS names.
func TestPort_ServesACertificateForItsCommonName(t *testing.T) {
	pair := testca.Root(t, "ca").Server(t, "MEMBER", func(c *testca.Cert) { c.DNSNames = nil })
	p := open(t, Config{CertFile: file(t, pair.WithKey(t))})
	if got := served(t, p, tls.ClientHelloInfo{ServerName: "member"}); got != "MEMBER" {
		t.Errorf("got %s", got)
	}
}

func TestDigest_DependsOnWhomAMemberAdmits(t *testing.T) {
	a, b := testca.Root(t, "a"), testca.Root(t, "b")
	alice := a.Client(t, "alice")
	digest := func(cas, crl []byte, users ...string) string {
		return open(t, Config{CAFiles: []string{file(t, cas)}, CRLFile: file(t, crl), Users: users}).Digest()
	}
	base := digest(testca.PEM(a, b), a.CRL(t, time.Hour, alice))
	if same := digest(testca.PEM(b, a, b), a.CRL(t, 2*time.Hour, alice), "*"); same != base {
		t.Error("order, paths or a new signature change it")
	}
	for what, other := range map[string]string{
		"CAs":         digest(testca.PEM(a), a.CRL(t, time.Hour, alice)),
		"revocations": digest(testca.PEM(a, b), a.CRL(t, time.Hour)),
		"users":       digest(testca.PEM(a, b), a.CRL(t, time.Hour, alice), "*", "root"),
	} {
		if other == base {
			t.Errorf("other %s do not change it", what)
		}
	}
}

func TestNotices_WarnBeforeAnExpiry(t *testing.T) {
	const day = 24 * time.Hour
	corp, server := testca.Root(t, "corp", testca.Valid(0, 3650*day)), testca.Root(t, "ca").Server(t, "server", testca.Valid(-day, 89*day))
	rotated := testca.PEM(testca.Root(t, "corp", testca.Valid(-2*day, -day)), corp)
	p := open(t, Config{CAFiles: []string{file(t, rotated)}, CertFile: file(t, server.WithKey(t))})
	for after, want := range map[time.Duration]string{79: "", 81: "cert-file ", 90: "cert-file! ", 3621: "trusted-ca-file cert-file! "} {
		got := ""
		for _, n := range p.Notices(time.Now().Add(after * day)) {
			got += n.Check + map[bool]string{true: "!"}[n.Fault] + " "
		}
		if got != want {
			t.Errorf("after %d days: %q, want %q", after, got, want)
		}
	}
	if p.firstExpiry(caSetting) != float64(corp.NotAfter.Unix()) || p.firstExpiry(certSetting) != float64(server.NotAfter.Unix()) || !math.IsInf(open(t, Config{}).firstExpiry(caSetting), 1) {
		t.Errorf("the metrics are %f and %f", p.firstExpiry(caSetting), p.firstExpiry(certSetting))
	}
}

func TestNotices_ReportSkippedBlocks(t *testing.T) {
	root := testca.Root(t, "ca")
	ca, list := testca.PEM(root), root.CRL(t, time.Hour)
	both, pair := file(t, slices.Concat(ca, list)), root.Server(t, "server").WithKey(t)
	trusted := block("TRUSTED CERTIFICATE", testca.Root(t, "other").Raw)
	for name, c := range map[string]struct {
		config Config
		want   string
	}{
		"a trusted certificate":       {Config{CAFiles: []string{file(t, slices.Concat(ca, trusted, trusted))}}, "openssl x509"},
		"only a trusted certificate":  {Config{CAFiles: []string{file(t, trusted)}}, "openssl x509"},
		"a list among the CAs":        {Config{CAFiles: []string{both}}, ""},
		"a CA among the lists":        {Config{CAFiles: []string{file(t, ca)}, CRLFile: both}, `blocks "CERTIFICATE"`},
		"in the server's chain":       {Config{CertFile: file(t, slices.Concat(pair, trusted))}, `blocks "TRUSTED CERTIFICATE"`},
		"one file for CAs and lists":  {Config{CAFiles: []string{both}, CRLFile: both}, ""},
		"a key with curve parameters": {Config{CertFile: file(t, slices.Concat(block("EC PARAMETERS", []byte{6, 0}), pair))}, ""},
	} {
		n := open(t, c.config).Notices(time.Now())
		if len(n) != min(len(c.want), 1) || len(n) == 1 && !strings.Contains(n[0].What+n[0].Advice, c.want) {
			t.Errorf("%s: %v", name, n)
		}
	}
}
