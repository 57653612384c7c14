// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/test/support/testca"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// outsidePKI is a company's root, and the files with which members trust it.
type outsidePKI struct {
	*testca.Cert
	dir, bundle, server string
}

func newOutsidePKI(t *testing.T) outsidePKI {
	p := outsidePKI{Cert: testca.Root(t, "corp"), dir: t.TempDir()}
	p.bundle = testca.Write(t, p.dir+"/ca.crt", testca.PEM(p.Cert))
	p.server = testca.Write(t, p.dir+"/server.pem", p.Intermediate(t, "servers").Server(t, "etcd.corp").WithKey(t))
	return p
}

func (p outsidePKI) settings(more ...string) []string {
	return append([]string{"--trusted-ca-file=" + p.bundle, "--cert-file=" + p.server}, more...)
}

func (p outsidePKI) file(t *testing.T, c *testca.Cert) string {
	return testca.Write(t, filepath.Join(t.TempDir(), "client.pem"), c.WithKey(t))
}

func (p outsidePKI) flags(t *testing.T, c *testca.Cert) []string {
	path := p.file(t, c)
	return []string{"--cacert=" + p.bundle, "--cert=" + path, "--key=" + path}
}

func (p outsidePKI) tls(c *testca.Cert) *tls.Config {
	return &tls.Config{RootCAs: certificate.Pool(p.Certificate), Certificates: []tls.Certificate{*c.Pair()}}
}

// hold opens an HTTP/2 connection, or returns the member's refusal.
func hold(t *testing.T, address string, config *tls.Config) (*tls.Conn, error) {
	config = config.Clone()
	config.NextProtos = []string{"h2"}
	conn, err := tls.Dial("tcp", address, config)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(time.Minute))                                                   // it is open
	_, _ = io.WriteString(conn, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00") // a refusal shows in the read
	_, err = conn.Read(make([]byte, 1))
	return conn, err
}

func mustHold(t *testing.T, address string, config *tls.Config) *tls.Conn {
	t.Helper()
	conn, err := hold(t, address, config)
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

func awaitClosed(t *testing.T, conns ...*tls.Conn) {
	t.Helper()
	for _, conn := range conns {
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("the connection to %s stays open", conn.RemoteAddr())
		}
	}
}

func (m member) awaitOutput(t *testing.T, line, want string) {
	t.Helper()
	testprocess.Eventually(t, line+" prints "+want, func() error {
		if stdout, stderr, _ := m.ctl(t, line); !strings.Contains(stdout+stderr, want) {
			return errors.New(stdout + stderr)
		}
		return nil
	})
}

func startOutsideCluster(t *testing.T, flags ...string) (all []member) {
	all = append(all, startWithCA(t, flags...))
	for _, name := range []string{"two", "three"} {
		m := startJoined(t, all[0], append([]string{"--name=" + name}, flags...)...)
		m.must(t, "put joined yes")
		all = append(all, m)
	}
	return all
}

func TestOutside_OldAndOwnClientsShareThePort(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	m, agent := startAgent(t, p.settings("--access-log="+p.dir+"/access.log")...)
	app := p.flags(t, p.Intermediate(t, "team-ca").Client(t, "app"))
	mustRun(t, etcdctl, append(app, "--endpoints="+m.client, "put", "k", "v")...)
	for _, flags := range [][]string{app, m.issue(t)} {
		for _, line := range []string{"get k", "endpoint health"} {
			if out, ok := m.ctlTLS(t, flags, line); !ok {
				t.Errorf("%s with %s: %s", line, flags, out)
			}
		}
	}
	agent.must(t, "get k")
	bob := remoteMachine{t.TempDir()}
	bob.must(t, m.createToken(t, "--client bob")+" --context prod")
	bob.must(t, "get k")
	bundle, err := client.Load(bob.config + "/cleat/contexts/prod")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := connectTLS(t, bundle.TLS(), m).Get(t.Context(), "k"); err != nil {
		t.Error(err)
	}
	for _, address := range []string{m.client, m.Address(t, "ca")} {
		if r, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: bundle.TLS()}}).Get("https://" + address + "/health"); err != nil || r.Body.Close() != nil || r.StatusCode != http.StatusOK {
			t.Errorf("HTTP/1.1 to %s: %v, %v", address, r, err)
		}
	}
	for _, line := range []string{"history k", "top clients --once --interval 100ms"} {
		if out := m.must(t, line); !strings.Contains(out, "app ") || !strings.Contains(out, "team-ca") {
			t.Errorf("%s lacks the user or its issuer: %s", line, out)
		}
	}
	testprocess.Eventually(t, "the access log has the issuer", func() error {
		if text, err := os.ReadFile(p.dir + "/access.log"); !strings.Contains(string(text), `"user":"app","issuer":"team-ca"`) {
			return fmt.Errorf("%s%v", text, err)
		}
		return nil
	})
	if out := m.must(t, "doctor "+strings.TrimPrefix(app[1], "--cert=")); !strings.Contains(out, `the user "app", from "team-ca"`) {
		t.Errorf("doctor printed %s", out)
	}
}

func connectTLS(t *testing.T, config *tls.Config, members ...member) *clientv3.Client {
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, m.client)
	}
	etcd, err := clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: config, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { etcd.Close() })
	return etcd
}

func TestOutside_Refusals(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	m := startWithCA(t, p.settings("--trusted-ca-users=app-*,spiffe://*")...)
	own := func(file string) *x509.Certificate {
		text, _ := os.ReadFile(file) // then it has no certificate
		certs, err := certificate.ParsePEM(text)
		if err != nil {
			t.Fatal(err)
		}
		return certs[0]
	}
	memberCert, alice := own(m.dataDir(t)+"/pki/member.pem"), own(strings.TrimPrefix(m.issue(t)[1], "--cert="))
	posing := p.Client(t, "app-1 "+memberCert.URIs[0].String(), func(c *testca.Cert) { c.ExtKeyUsage = memberCert.ExtKeyUsage })
	for want, c := range map[string]*testca.Cert{
		"lacks the extended key usage clientAuth":             p.Server(t, "app-1"),
		`of "old" from "corp": x509: certificate has expired`: p.Intermediate(t, "old", testca.Valid(-2*time.Hour, -time.Hour)).Client(t, "app-1"),
		"trusted-ca-users allows its CA only app-*":           p.Client(t, "alice"),
		"it names a member":                                   posing,
		"neither the cluster CA nor one in trusted-ca-file":   testca.Root(t, "corp").Client(t, "app-1"),
	} {
		if _, err := hold(t, m.client, p.tls(c)); err == nil {
			t.Errorf("accepted, want: %s", want)
		}
		if out, _, ok := m.ctl(t, "doctor "+p.file(t, c)); ok || !strings.Contains(out, want) {
			t.Errorf("doctor printed %s, want %s", out, want)
		}
	}
	twin := p.Client(t, "app-1", testca.Serial(alice.SerialNumber))
	mustHold(t, m.client, p.tls(twin))
	for _, c := range []*testca.Cert{twin, posing} {
		config := p.tls(c)
		config.InsecureSkipVerify = true // these listeners show the member's certificate
		for _, name := range []string{"peer", "ca"} {
			conn, err := tls.Dial("tcp", m.Address(t, name), config)
			if err == nil {
				defer conn.Close()
				_, err = conn.Read(make([]byte, 1))
			}
			if err == nil || !strings.Contains(err.Error(), "bad certificate") {
				t.Errorf("the %s listener: %v", name, err)
			}
		}
	}
	old := p.tls(twin)
	old.MaxVersion = tls.VersionTLS12
	if _, err := hold(t, m.client, old); err == nil {
		t.Error("TLS 1.2 is accepted by default")
	}
}

func TestOutside_RevocationClosesConnectionsOnAllMembers(t *testing.T) {
	t.Parallel()
	p, other := newOutsidePKI(t), testca.Root(t, "corp")
	testca.Write(t, p.bundle, testca.PEM(p.Cert, other))
	crl := testca.Write(t, p.dir+"/crl.pem", p.CRL(t, time.Hour))
	all := startOutsideCluster(t, p.settings("--client-crl-file="+crl, "--tls-min-version=1.2")...)
	team := p.Intermediate(t, "team")
	alice, bob, carol := p.Client(t, "alice"), team.Client(t, "bob"), p.Client(t, "carol")
	twin := other.Client(t, "alice", testca.Serial(alice.SerialNumber))
	for c, revoke := range map[*testca.Cert]func(){
		alice: func() { all[1].must(t, "cert revoke "+p.file(t, alice)) },
		bob:   func() { all[2].must(t, "cert revoke "+testca.Write(t, p.dir+"/team.crt", testca.PEM(team))) },
		carol: func() { testca.Write(t, crl, p.CRL(t, time.Hour, carol)) },
	} {
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			config := p.tls(c)
			config.MaxVersion, config.ClientSessionCache = version, tls.NewLRUClientSessionCache(0)
			for _, m := range all {
				conn := mustHold(t, m.client, config)
				defer func() {
					awaitClosed(t, conn)
					if _, err := hold(t, m.client, config); err == nil {
						t.Errorf("%s resumes a session of TLS %x", c.Subject, version)
					}
				}()
			}
		}
		revoke()
	}
	mustHold(t, all[0].client, p.tls(twin))
	all[0].must(t, "cert revoke "+p.file(t, alice)) // again
	all[0].awaitOutput(t, "cert list --revoked", "alice, outside")
	all[0].awaitOutput(t, "cert show "+p.file(t, alice), "revoked")
	unmarked := testca.Root(t, "as in version 1", func(c *testca.Cert) { c.IsCA, c.BasicConstraintsValid = false, false })
	for _, root := range []*testca.Cert{other, unmarked} {
		if _, stderr, _ := all[0].ctl(t, "cert revoke "+testca.Write(t, p.dir+"/root.crt", testca.PEM(root))); !strings.Contains(stderr, "remove it from trusted-ca-file") {
			t.Errorf("revoking the root %s: %q", root.Subject, stderr)
		}
	}
	weak := p.tls(twin)
	weak.MaxVersion, weak.CipherSuites = tls.VersionTLS12, []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA}
	if _, err := hold(t, all[0].client, weak); err == nil {
		t.Error("a CBC suite is accepted")
	}
}

func TestOutside_ReloadAndStatus(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	settings := testca.Write(t, p.dir+"/cleatd.toml", nil)
	one := startWithCA(t, "--config="+settings)
	two := startJoined(t, one, p.settings("--name=two")...)
	one.awaitOutput(t, "status", "the members admit different outside certificates")

	testca.Write(t, settings, fmt.Appendf(nil, "trusted-ca-file = %q\ncert-file = %q\n", p.bundle, p.server))
	one.Signal(t, syscall.SIGHUP)
	one.Await(t, "configuration reloaded", 1)
	if out, _, _ := one.ctl(t, "status"); strings.Contains(out, "different") {
		t.Error(out)
	}
	alice := p.tls(p.Client(t, "alice"))
	testca.Write(t, p.server, []byte("-----BEGIN CERTIFICATE-----\nMIIB"))
	two.awaitOutput(t, "status", "reports: cert-file: "+p.server)
	one.Await(t, "file not loaded", 1)
	conn := mustHold(t, one.client, alice)
	testca.Write(t, p.server, p.Server(t, "last", testca.Valid(-time.Hour, 5*time.Minute)).WithKey(t))
	two.awaitOutput(t, "status", `reports: the certificate "last" in `+p.server+" expires on")

	next, revoked := p.Server(t, "next"), p.Client(t, "bob")
	testca.Write(t, settings, fmt.Appendf(nil, "trusted-ca-file = %q\ntrusted-ca-users = 'bob'\nclient-crl-file = %q\ncert-file = %q\nkey-file = %q\ntls-min-version = 'TLS1.2'\n",
		p.bundle, testca.Write(t, p.dir+"/crl", p.CRL(t, time.Hour, revoked)), testca.Write(t, p.dir+"/next.crt", testca.PEM(next)), p.dir+"/next.key"))
	one.Signal(t, syscall.SIGHUP)
	one.Await(t, "reload failed.*next.key: no such file", 1)
	testca.Write(t, p.dir+"/next.key", next.WithKey(t))
	one.Signal(t, syscall.SIGHUP)
	awaitClosed(t, conn)
	bob := p.tls(p.Client(t, "bob"))
	bob.ServerName, bob.MaxVersion = "next", tls.VersionTLS12
	conn = mustHold(t, one.client, bob)
	if _, err := hold(t, one.client, p.tls(revoked)); err == nil {
		t.Error("the list does not apply")
	}

	testca.Write(t, settings, nil)
	one.Signal(t, syscall.SIGHUP)
	awaitClosed(t, conn)
}

// getOverHTTP1 keeps one connection busy until ctx is done.
func getOverHTTP1(ctx context.Context, t *testing.T, m member, config *tls.Config) {
	gateway := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	defer gateway.CloseIdleConnections()
	for ctx.Err() == nil {
		r, err := gateway.Post("https://"+m.client+"/v3/kv/range", "application/json", strings.NewReader(`{"key":"aw=="}`))
		if err == nil {
			_, err = io.Copy(io.Discard, r.Body)
			r.Body.Close()
		}
		if err != nil || r.StatusCode != http.StatusOK {
			t.Errorf("get over HTTP/1.1: %v, %v", r, err)
			return
		}
	}
}

// As SPIRE does it: the bundle gets the next CA, the workload gets its certificates from
// that one, and the old CA leaves the bundle. The client's connections are older than all this.
func TestOutside_SPIFFERotationFailsNoRequest(t *testing.T) {
	t.Parallel()
	const id = "spiffe://example.org/ns/prod/sa/web"
	p, ca := newOutsidePKI(t), testca.Root(t, "SPIRE 0")
	testca.Write(t, p.bundle, testca.PEM(ca))
	all := startOutsideCluster(t, p.settings("--trusted-ca-users=spiffe://example.org/ns/prod/sa/{*}")...)
	for _, line := range []string{
		"role add web", "role grant-permission web readwrite k", "user add web --no-password", "user grant-role web web",
		"user add root --no-password", "user grant-role root root", "auth enable",
	} {
		all[0].must(t, line)
	}
	var svid atomic.Pointer[tls.Certificate]
	svid.Store(ca.Client(t, id).Pair())
	config := &tls.Config{RootCAs: certificate.Pool(p.Certificate), GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return svid.Load(), nil }}
	etcd := connectTLS(t, config, all...)
	if _, err := etcd.Put(t.Context(), "other", "v"); err == nil {
		t.Error("the user web may write any key")
	}
	first, err := etcd.Put(t.Context(), "k", "v")
	if err != nil {
		t.Fatal(err)
	}
	events := etcd.Watch(t.Context(), "k", clientv3.WithRev(first.Header.Revision+1))
	ctx, stop := context.WithCancel(t.Context())
	var puts atomic.Int64
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	for range 4 {
		writers.Go(func() {
			for ctx.Err() == nil {
				if _, err := etcd.Put(t.Context(), "k", "v"); err != nil {
					t.Errorf("put: %v", err)
					return
				}
				puts.Add(1)
			}
		})
	}
	for _, m := range all {
		writers.Go(func() { getOverHTTP1(ctx, t, m, config) })
	}
	for round := 1; round <= 3; round++ {
		next := testca.Root(t, fmt.Sprint("SPIRE ", round))
		var old []*tls.Conn
		testca.Write(t, p.bundle, testca.PEM(ca, next))
		for _, m := range all {
			old = append(old, mustHold(t, m.client, config))
			m.awaitOutput(t, "doctor "+p.file(t, next.Client(t, id)), `the user "web"`)
		}
		svid.Store(next.Client(t, id).Pair())
		testca.Write(t, p.bundle, testca.PEM(next))
		awaitClosed(t, old...)
		svid.Store(next.Client(t, id).Pair())
		ca = next
	}
	stop()
	writers.Wait()
	for seen := int64(0); seen < puts.Load(); {
		r := <-events
		seen += int64(len(r.Events))
		if len(r.Events) == 0 {
			t.Fatalf("the watch has %d of %d events: %v", seen, puts.Load(), r.Err())
		}
	}
	t.Logf("%d puts", puts.Load())
}

func TestOutside_APasswordDecidesWhereCertificatesNameNobody(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	settings := testca.Write(t, p.dir+"/cleatd.toml", nil)
	m := startWithCA(t, p.settings("--config="+settings, "--bcrypt-cost=4")...)
	for _, line := range []string{"user add root:pw", "role add root", "user grant-role root root", "user add admin:pw", "user grant-role admin root", "auth enable"} {
		m.must(t, line)
	}
	testca.Write(t, settings, []byte(`trusted-ca-users = ["{}"]`))
	m.Signal(t, syscall.SIGHUP)
	m.Await(t, "configuration reloaded", 1)
	config := clientv3.Config{Endpoints: []string{m.client}, TLS: p.tls(p.Client(t, "admin")), Logger: zap.NewNop()}
	put := func() error {
		c, err := clientv3.New(config)
		if err != nil {
			return err
		}
		defer c.Close()
		_, err = c.Put(t.Context(), "key", "value")
		return err
	}
	if err := put(); !errors.Is(err, rpctypes.ErrUserEmpty) {
		t.Errorf("without the password: %v", err)
	}
	config.Username, config.Password = "admin", "pw"
	if err := put(); err != nil {
		t.Errorf("with it: %v", err)
	}
}
