// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// makeContext writes a context below the test's own configuration directory, as
// cleatctl login does; its certificate ends after life.
func makeContext(t *testing.T, name, user string, life time.Duration, endpoints ...string) (dir string) {
	t.Helper()
	dir, err := client.ContextDir(name)
	if err != nil {
		t.Fatal(err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(77), Subject: pkix.Name{CommonName: user},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(life), IsCA: true, BasicConstraintsValid: true,
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	about, err := json.Marshal(map[string]any{"format": 1, "door": "127.0.0.1:1", "endpoints": endpoints, "serial": "77", "issued": time.Now()})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	chain := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
	for file, content := range map[string][]byte{
		"client.pem": append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), chain...), "ca.crt": chain, "bundle.json": about,
	} {
		if err := os.WriteFile(filepath.Join(dir, file), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestContext_AppliesWhereNoStrongerFlagIsSet(t *testing.T) {
	ctltest.OwnContexts(t)
	prod := makeContext(t, "prod", "alice", time.Hour, "https://prod:2379")
	lab := makeContext(t, "lab", "bob", time.Hour, "https://lab:2379", "https://lab2:2379")
	if err := client.UseContext("lab"); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name        string
		environment []string
		line        []string
		endpoints   string // or the socket
		files       string // "" for none
	}{
		{"the current context", nil, nil, "https://lab:2379 https://lab2:2379", lab},
		{"another on the command line", nil, []string{"--context", "prod"}, "https://prod:2379", prod},
		{"another in the environment", []string{"CLEATCTL_CONTEXT=prod"}, nil, "https://prod:2379", prod},
		{"the command line overrides the environment", []string{"CLEATCTL_CONTEXT=prod"}, []string{"--context=lab"}, "https://lab:2379 https://lab2:2379", lab},
		{"a bundle's directory", nil, []string{"--context", prod}, "https://prod:2379", prod},
		{"a socket on the line", nil, []string{"--socket=/s"}, "unix:///s", ""},
		{"a socket in the environment", []string{"CLEATCTL_SOCKET=/s"}, nil, "unix:///s", ""},
		{"a context on the command line overrides a socket", []string{"CLEATCTL_SOCKET=/s"}, []string{"--context=prod"}, "https://prod:2379", prod},
		{"a socket on the command line overrides a context", []string{"CLEATCTL_CONTEXT=prod"}, []string{"--socket=/s"}, "unix:///s", ""},
		{"ETCDCTL_ENDPOINTS overrides the current context", []string{"ETCDCTL_ENDPOINTS=e:1"}, nil, "e:1", ""},
		{"endpoints on the command line override the current context", nil, []string{"--endpoints=e:1"}, "e:1", ""},
		{"endpoints with a context", nil, []string{"--context=prod", "--endpoints=e:1"}, "e:1", prod},
		{"endpoints override a weaker context", []string{"CLEATCTL_CONTEXT=prod"}, []string{"--endpoints=e:1"}, "e:1", prod},
		{"a context overrides weaker endpoints", []string{"CLEATCTL_ENDPOINTS=e:1"}, []string{"--context=prod"}, "https://prod:2379", prod},
	} {
		t.Run(c.name, func(t *testing.T) {
			for _, each := range c.environment {
				name, value, _ := strings.Cut(each, "=")
				t.Setenv(name, value)
			}
			d, err := choose(t, c.line...)
			want := client.Config{}
			if c.files != "" {
				want = client.Config{CACert: c.files + "/ca.crt", Cert: c.files + "/client.pem", Key: c.files + "/client.pem"}
			}
			if err != nil || strings.Join(d.Endpoints, " ") != c.endpoints || d.Files != want {
				t.Errorf("got %+v, %v", d, err)
			}
		})
	}
	for _, line := range [][]string{{"--context=prod", "--socket=/s"}, {"--context=a b"}} {
		if d, err := choose(t, line...); !errors.As(err, new(cmdline.Error)) {
			t.Errorf("%q: got %+v, %v, want misuse", line, d, err)
		}
	}
}

func TestContext_CertificateFlagsOverrideIt(t *testing.T) {
	ctltest.OwnContexts(t)
	dir := makeContext(t, "prod", "alice", -time.Minute, "https://prod:2379") // its own certificate has expired, but is not used
	d, err := choose(t, "--context=prod", "--cert=c", "--key=k")
	if want := (client.Config{CACert: dir + "/ca.crt", Cert: "c", Key: "k"}); err != nil || d.Files != want {
		t.Errorf("cert and key: %+v, %v", d.Files, err)
	}
	t.Setenv("ETCDCTL_CACERT", "weaker")
	d, err = choose(t, "--context=prod", "--cert=c", "--key=k")
	if err != nil || d.Files.CACert != dir+"/ca.crt" {
		t.Errorf("a weaker bundle of roots: %+v, %v", d.Files, err)
	}
}

func TestContext_ErrorsAreReportedBeforeAnyRequest(t *testing.T) {
	ctltest.OwnContexts(t)
	makeContext(t, "old", "alice", -time.Minute, "https://prod:2379")
	broken := makeContext(t, "broken", "bob", time.Hour)
	if err := os.Remove(filepath.Join(broken, "client.pem")); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		line string
		code int
		want string
	}{
		{"get a --context none", cmdline.ExitFailed, `no such context: "none"`},
		{"get a --context a:b", cmdline.ExitUsage, "not a name for a context"},
		{"get a --context old", cmdline.ExitFailed, "the certificate of context old, user alice, expired at"},
		{"get a --context broken", cmdline.ExitFailed, "open context broken: not a client's bundle"},
		{"invite --context old", cmdline.ExitUsage, "only works through the Unix socket: run it on a member, without --context"},
		{"context use none", cmdline.ExitFailed, "cleatctl context list shows"},
		{"context use", cmdline.ExitUsage, "needs NAME"},
		{"context list x", cmdline.ExitUsage, "takes no argument"},
		{"context show", cmdline.ExitFailed, "no context is selected"},
		{"context show a b", cmdline.ExitUsage, "takes one NAME"},
		{"logout", cmdline.ExitFailed, "no context is selected"},
		{"logout x", cmdline.ExitUsage, "takes no argument"},
		{"renew", cmdline.ExitFailed, "no context is selected"},
		{"renew --all --context old", cmdline.ExitUsage, "cannot be combined"},
		{"renew --daemon --force", cmdline.ExitUsage, "cannot be combined"},
		{"renew --context old", cmdline.ExitFailed, "the certificate has expired: that of \"alice\""},
	} {
		code, stdout, stderr := ctltest.Run(t, strings.Fields(c.line)...)
		if code != c.code || stdout != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, c.want) || strings.Contains(stderr, "client: ") {
			t.Errorf("%s: exit code %d, %q, %q, want %q", c.line, code, stdout, stderr, c.want)
		}
	}
}

func TestContext_ListUseShowAndLogout(t *testing.T) {
	ctltest.OwnContexts(t)
	if code, stdout, stderr := ctltest.Run(t, "context", "list"); code != cmdline.ExitOK || stdout != "" || !strings.Contains(stderr, "no contexts") {
		t.Errorf("none: %d %q %q", code, stdout, stderr)
	}
	dir := makeContext(t, "prod", "alice", time.Hour, "https://a:1", "https://b:2")
	makeContext(t, "old", "bob", -time.Minute, "https://c:3")
	if code, stdout, stderr := ctltest.Run(t, "context", "use", "prod"); code != cmdline.ExitOK || stdout != "Switched to context prod\n" {
		t.Fatalf("%d %q %q", code, stdout, stderr)
	}
	if _, stdout, _ := ctltest.Run(t, "context", "list"); !strings.Contains(stdout, "old, , bob, https://c:3, expired at ") || !strings.Contains(stdout, "prod, current, alice, https://a:1 https://b:2, 2") {
		t.Errorf("listed:\n%s", stdout)
	}
	if _, stdout, _ := ctltest.Run(t, "context", "list", "-w", "table"); strings.Count(stdout, "\n") != 6 {
		t.Errorf("table:\n%s", stdout)
	}
	_, stdout, _ := ctltest.Run(t, "context", "show", "-w", "json")
	var row struct {
		Name, User, Serial, Dir string
		Current                 bool
	}
	if err := json.Unmarshal([]byte(stdout), &row); err != nil || row.Name != "prod" || row.User != "alice" || row.Serial != "77" || row.Dir != dir || !row.Current {
		t.Errorf("%v: %s", err, stdout)
	}
	if _, stdout, _ := ctltest.Run(t, "context", "show", "old"); !strings.Contains(stdout, "user:       bob\n") || !strings.Contains(stdout, "current:    false\n") {
		t.Errorf("shown:\n%s", stdout)
	}
	code, stdout, stderr := ctltest.Run(t, "logout")
	if code != cmdline.ExitOK || stdout != "Deleted context prod\n" || !strings.Contains(stderr, "serial 77 of user alice, stays valid until") {
		t.Errorf("%d %q %q", code, stdout, stderr)
	}
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the directory: %v", err)
	}
	if _, err := client.Load(""); !errors.Is(err, client.ErrNoContext) {
		t.Errorf("the current context: %v", err)
	}
	if code, stdout, stderr := ctltest.Run(t, "logout", "--context", "old"); code != cmdline.ExitOK || stdout != "Deleted context old\n" || stderr != "" {
		t.Errorf("%d %q %q", code, stdout, stderr)
	}
}

func TestContext_WarnsOfAnOverdueCertificate(t *testing.T) {
	ctltest.OwnContexts(t)
	dir := makeContext(t, "prod", "alice", 2*time.Minute, "https://127.0.0.1:1")
	line := []string{"get", "a", "--context=prod", "--dial-timeout=100ms"}
	if code, _, stderr := ctltest.Run(t, line...); code != cmdline.ExitFailed || strings.Contains(stderr, "overdue") {
		t.Errorf("just issued: %d %q", code, stderr)
	}
	// Without a recorded time of issue the certificate counts from an hour ago
	// on, so two of its 62 minutes are left.
	about := `{"format":1,"door":"127.0.0.1:1","endpoints":["https://127.0.0.1:1"]}`
	if err := os.WriteFile(filepath.Join(dir, "bundle.json"), []byte(about), 0o600); err != nil {
		t.Fatal(err)
	}
	if code, _, stderr := ctltest.Run(t, line...); code != cmdline.ExitFailed || !strings.Contains(stderr, "is overdue for renewal: run cleatctl renew") {
		t.Errorf("two minutes before its end: %d %q", code, stderr)
	}
}

// serveAs serves gRPC without services, with a certificate that the context's CA signs.
func serveAs(t *testing.T, l net.Listener, contextDir string, uris ...*url.URL) {
	t.Helper()
	ca, err := tls.LoadX509KeyPair(contextDir+"/client.pem", contextDir+"/client.pem")
	if err != nil {
		t.Fatal(err)
	}
	key := ca.PrivateKey.(*ecdsa.PrivateKey)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(5), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, URIs: uris,
	}, ca.Leaf, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.Creds(credentials.NewServerTLSFromCert(&tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key})))
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(l) }) // ends with Stop
	t.Cleanup(func() { server.Stop(); serving.Wait() })
}

func TestContext_VerifiesThatTheServerIsAMember(t *testing.T) {
	const reached, refused = "unknown service", "was issued to another service"
	member := []*url.URL{{Scheme: "spiffe", Host: "0000000000000007", Path: "/member/0000000000000001"}}
	for name, test := range map[string]struct {
		uris   []*url.URL
		chosen bool
		want   string
	}{
		"a member":        {member, false, reached},
		"another service": {nil, false, refused},
		"a chosen proxy":  {nil, true, reached},
	} {
		ctltest.OwnContexts(t)
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		endpoint := "https://" + l.Addr().String()
		serveAs(t, l, makeContext(t, "prod", "alice", time.Hour, endpoint), test.uris...)
		line := []string{"put", "k", "v", "--context=prod"}
		if test.chosen {
			line = append(line, "--endpoints="+endpoint)
		}
		if _, _, stderr := ctltest.Run(t, line...); !strings.Contains(stderr, test.want) {
			t.Errorf("%s: %q, want %q", name, stderr, test.want)
		}
	}
}

func TestContext_RefusesClustersThatEachWrite(t *testing.T) {
	ctltest.OwnContexts(t)
	var listeners []net.Listener
	var endpoints []string
	for range 2 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		listeners, endpoints = append(listeners, l), append(endpoints, "https://"+l.Addr().String())
	}
	dir := makeContext(t, "prod", "alice", time.Hour, endpoints...)
	for i, l := range listeners {
		serveAs(t, l, dir, &url.URL{Scheme: "spiffe", Host: fmt.Sprintf("%016x", i+1), Path: "/member/0000000000000001"})
	}
	says := func(want string, flags ...string) {
		t.Helper()
		testprocess.Eventually(t, "the message", func() error {
			if _, _, stderr := ctltest.Run(t, append([]string{"put", "k", "v", "--context=prod"}, flags...)...); !strings.Contains(stderr, want) {
				return fmt.Errorf("%q, want %q", stderr, want)
			}
			return nil
		})
	}
	says("cluster 0000000000000001 at " + endpoints[0] + "; cluster 0000000000000002 at " + endpoints[1])
	says("unknown service", "--endpoints="+endpoints[0])
	_ = listeners[0].Close() // its server then returns
	says("unknown service")
}
