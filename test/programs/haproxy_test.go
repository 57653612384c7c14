// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/internal/testprocess"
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
	startMember(t, dir)
	ctl := func(args ...string) *exec.Cmd {
		return exec.Command(testprocess.Program(t, "bin/cleatctl"), append([]string{"--socket", dir + "/s"}, args...)...)
	}
	put := func(key, value string) { t.Helper(); run(t, ctl("put", key, value)) }
	const text = `it's "a" \ #b	c`
	put("/text", text)
	put("/services/web/a", backend(t, "a"))
	template, file := filepath.Join(dir, "haproxy.tmpl"), filepath.Join(dir, "haproxy.cfg")
	if err := os.WriteFile(template, []byte(haproxyTemplate), 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, ctl("render", template, file, "--check", "haproxy -c -f {}", "--once"))
	proxy := testprocess.Start(t, exec.Command("haproxy", "-W", "-f", file))
	await := func(want string) {
		t.Helper()
		testprocess.Eventually(t, "HAProxy's backend is "+want, func() error {
			// A new connection, because an old process serves the old ones.
			client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: new(net.Dialer).DialContext}}
			answer, err := client.Get("http://127.0.0.1:8080/")
			if err != nil {
				return err
			}
			defer answer.Body.Close()
			body, err := io.ReadAll(answer.Body)
			if string(body) != want || answer.Header.Get("X-Text") != text {
				err = fmt.Errorf("it answers %s, %q with the header %q, %v", answer.Status, body, answer.Header.Get("X-Text"), err)
			}
			return err
		})
	}
	await("a")
	renderer := testprocess.Start(t, ctl("render", template, file, "--check", "haproxy -c -f {}", "--run", fmt.Sprint("kill -USR2 ", proxy.PID())))
	run(t, ctl("del", "/services/web/a"))
	put("/services/web/b", backend(t, "b"))
	await("b")
	put("/services/web/c", "127.0.0.1:none")
	renderer.Await(t, "the check failed, and the file stays as it was: .*invalid character", 1)
	put("/services/web/c", "127.0.0.1:1\n  server evil 127.0.0.1:2")
	renderer.Await(t, "haproxy.cfg stays as it was: .*haproxy.tmpl:14: .* is not one word", 1)
	await("b")
	put("/services/web/c", backend(t, "c"))
	run(t, ctl("del", "/services/web/b"))
	await("c")
}
