// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// haproxyTemplate is that of docs/operate/templates.md, with a header to show how HAProxy reads a
// quoted value.
const haproxyTemplate = `defaults
  mode http
  timeout connect 5s
  timeout client 1m
  timeout server 1m

frontend web
  bind 127.0.0.1:8080
  http-response set-header X-Text {{getv "/text" | haproxy}}
  default_backend web

backend web
{{- range gets "/services/web/*"}}
  server {{base .Key | word}} {{word .Value}} check
{{- end}}
`

// backend starts a web server that answers with its name, and returns its address.
func backend(t *testing.T, name string) string {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, name) }))
	t.Cleanup(s.Close)
	return strings.TrimPrefix(s.URL, "http://")
}

// HAProxy serves what the keys say, and goes on with its old configuration when they say
// nonsense.
func TestHAProxy_FollowsTheKeys(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root has a network of its own, in which the ports are free")
	}
	if _, err := exec.LookPath("haproxy"); err != nil {
		t.Fatalf("%v: run make setup", err)
	}
	dir := testprocess.TempDir(t)
	m, _ := startMember(t, dir)
	put := func(key, value string) { t.Helper(); m.Ctl(t, "put", key, value) }
	const text = `it's "a" \ #b	c`
	put("/text", text)
	put("/services/web/a", backend(t, "a"))
	template, file := filepath.Join(dir, "haproxy.tmpl"), filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(template, []byte(haproxyTemplate), 0o600); err != nil {
		t.Fatal(err)
	}
	m.Ctl(t, "render", template, file, "--check", "haproxy -c -f {}", "--once")
	proxy := testprocess.Start(t, exec.Command("haproxy", "-W", "-f", file))
	await := func(want string) {
		t.Helper()
		testprocess.Eventually(t, "HAProxy's backend is "+want, func() error {
			// A new connection, because an old process serves the old ones.
			client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: new(net.Dialer).DialContext}}
			response, err := client.Get("http://127.0.0.1:8080/")
			if err != nil {
				return err
			}
			defer response.Body.Close()
			body, err := io.ReadAll(response.Body)
			if string(body) != want || response.Header.Get("X-Text") != text {
				err = fmt.Errorf("it answers %s, %q with the header %q, %v", response.Status, body, response.Header.Get("X-Text"), err)
			}
			return err
		})
	}
	await("a")
	renderer := testprocess.Start(t, m.Command(t, "render", template, file, "--check", "haproxy -c -f {}", "--run", fmt.Sprint("kill -USR2 ", proxy.PID())))
	m.Ctl(t, "del", "/services/web/a")
	put("/services/web/b", backend(t, "b"))
	await("b")
	put("/services/web/c", "127.0.0.1:none")
	renderer.Await(t, "the check failed, and the file stays as it was: .*invalid character", 1)
	put("/services/web/c", "127.0.0.1:1\n  server evil 127.0.0.1:2")
	renderer.Await(t, "haproxy.cfg stays as it was: .*haproxy.tmpl:14: .* is not one word", 1)
	await("b")
	put("/services/web/c", backend(t, "c"))
	m.Ctl(t, "del", "/services/web/b")
	await("c")
}

// balancerConfig returns the manual's configuration, with loopback addresses.
func balancerConfig(t *testing.T) []byte {
	t.Helper()
	page, err := os.ReadFile("../../docs/operate/addresses.md")
	block := regexp.MustCompile("(?s)listen cleat\n[^`]*\n").Find(page)
	if block == nil {
		t.Fatalf("the page has no configuration: %v", err)
	}
	return []byte(strings.ReplaceAll(string(block), "10.0.0.", "127.0.0."))
}

// writer puts new keys through a connection of its own.
type writer struct {
	*clientv3.Client
	mu    sync.Mutex
	acked []string // under mu
}

func (w *writer) run(ctx context.Context, prefix string) {
	for n := 0; ctx.Err() == nil; n++ {
		key := fmt.Sprint(prefix, n)
		if _, err := w.Put(ctx, key, "v"); err == nil {
			w.mu.Lock()
			w.acked = append(w.acked, key)
			w.mu.Unlock()
		}
	}
}

func (w *writer) acknowledged() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.acked)
}

// startWriters returns clients that know only the load balancer, and verify its address.
func startWriters(t *testing.T, files string) (writers []*writer) {
	t.Helper()
	config, err := transport.TLSInfo{TrustedCAFile: files + "/ca.crt", CertFile: files + "/app.crt", KeyFile: files + "/app.key"}.ClientConfig()
	if err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		c, err := clientv3.New(clientv3.Config{Endpoints: []string{"https://127.0.0.100:2379"}, TLS: config, Logger: zap.NewNop()})
		if err != nil {
			t.Fatal(err)
		}
		w := &writer{Client: c}
		var running sync.WaitGroup
		running.Go(func() { w.run(t.Context(), fmt.Sprint("/", i, "/")) })
		t.Cleanup(func() { running.Wait(); _ = c.Close() }) // it has nothing to lose
		writers = append(writers, w)
	}
	return writers
}

// awaitProgress waits until each writer has had more writes acknowledged.
func awaitProgress(t *testing.T, writers []*writer, when string) {
	t.Helper()
	for _, w := range writers {
		before := len(w.acknowledged())
		testprocess.Eventually(t, "a client writes "+when, func() error {
			if len(w.acknowledged()) < before+10 {
				return errors.New("too few writes are acknowledged")
			}
			return nil
		})
	}
}

func TestHAProxy_BalancesClientsDuringARollingRestart(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root has a network of its own, in which the ports are free")
	}
	dir, names := testprocess.TempDir(t), []string{"db1", "db2", "db3"}
	var members testcluster.Cluster
	for i, name := range names {
		host := fmt.Sprint("127.0.0.", i+1)
		m := startWaiting(t, "--name="+name, "--advertise="+host, "--listen-metrics="+host+":2382",
			"--cert-names=etcd.example.internal,127.0.0.100")
		if i == 0 {
			m.Ctl(t, "init")
		} else {
			m.Join(t, members[0])
		}
		members = append(members, m)
	}
	if err := os.WriteFile(dir+"/haproxy.cfg", balancerConfig(t), 0o600); err != nil {
		t.Fatal(err)
	}
	members[0].IssueCertificateIn(t, dir+"/client", "app")
	proxy := testprocess.Start(t, exec.Command("haproxy", "-db", "-f", dir+"/haproxy.cfg"))
	writers := startWriters(t, dir+"/client")
	awaitProgress(t, writers, "at first")
	for i, name := range names {
		members[i].Stop()
		awaitProgress(t, writers, "without "+name)
		proxy.Await(t, "cleat/"+name+" is DOWN", 1)
		members[i].Start(t)
		proxy.Await(t, "cleat/"+name+" is UP", 1)
	}
	for _, w := range writers {
		acked, stored := w.acknowledged(), map[string]bool{}
		got, err := w.Get(t.Context(), "/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
		if err != nil {
			t.Fatal(err)
		}
		for _, kv := range got.Kvs {
			stored[string(kv.Key)] = true
		}
		if lost := slices.DeleteFunc(acked, func(key string) bool { return stored[key] }); len(lost) > 0 {
			t.Errorf("acknowledged writes are lost: %q", lost)
		}
	}
}
