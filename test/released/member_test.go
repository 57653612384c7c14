// SPDX-License-Identifier: Apache-2.0

package released

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/daemon/command"
)

// waitLimit is how long anything may take before it counts as failed; a loaded
// machine needs it, a quiet one never waits.
const waitLimit = 60 * time.Second

// A running member still serves clients, scripts and dashboards of released versions.
func TestMember(t *testing.T) {
	m := startMember(t)
	t.Run("JSON", m.testJSON)
	t.Run("HTTP", m.testHTTP)
	t.Run("gRPC", m.testGRPC)
	t.Run("exit codes", m.testExitCodes)
	t.Run("metrics", m.testMetrics) // last: what was never counted has no labels
}

// member is a cleatd in this process.
type member struct {
	dir, socket         string
	client, ca, metrics string // addresses
}

func startMember(t *testing.T) member {
	t.Helper()
	// Not below t.TempDir, whose long names a socket's path has no room for.
	dir, err := os.MkdirTemp("", "cleat")
	if err != nil {
		t.Fatal(err)
	}
	// On this address no other program takes the port before cleatd does.
	free, err := net.Listen("tcp", "127.0.0.77:0")
	if err != nil {
		t.Fatal(err)
	}
	m := member{dir: dir, socket: filepath.Join(dir, "cleat.sock"), metrics: free.Addr().String()}
	if err := free.Close(); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	app := command.Build{Version: "released"}.App()
	app.HideHelp, app.HideVersion = true, true // these flags are globals, which cleatctl writes too
	go func() {
		ended <- app.RunContext(ctx, []string{
			"cleatd", "--init-if-empty", "--name=one", "--data-dir=" + filepath.Join(dir, "data"), "--socket=" + m.socket, "--log-level=error", "--backup-recipients=none", "--backup-to=" + filepath.Join(dir, "backups"),
			"--advertise=127.0.0.1", "--listen-client=127.0.0.1:0", "--listen-peer=127.0.0.1:0", "--listen-ca=127.0.0.1:0",
			"--acme-names=*.example.internal", "--metrics-users=10", "--listen-metrics=" + m.metrics,
		})
	}()
	t.Cleanup(func() {
		stop()
		if err := <-ended; err != nil {
			t.Errorf("cleatd ended with %v", err)
		}
		_ = os.RemoveAll(dir)
	})
	deadline := time.Now().Add(waitLimit)
	for {
		out, complaint, code := m.ctl("", "status", "--json")
		var status struct{ Doors struct{ Client, CA string } }
		if err := json.Unmarshal([]byte(out), &status); err == nil && status.Doors.CA != "" {
			m.client, m.ca = status.Doors.Client, status.Doors.CA
			return m
		}
		if time.Now().After(deadline) {
			t.Fatalf("cleatd does not become ready: cleatctl status: %d %s%s", code, out, complaint)
		}
		<-time.After(20 * time.Millisecond)
	}
}

// ctl runs cleatctl at the member's socket.
func (m member) ctl(stdin string, args ...string) (stdout, stderr string, code int) {
	var out, complaint bytes.Buffer
	line := append([]string{"cleatctl", "--socket=" + m.socket, "--command-timeout=1m"}, args...)
	code = ctl.Main(line, strings.NewReader(stdin), &out, &complaint)
	return out.String(), complaint.String(), code
}

// web is an HTTP client of the member's socket.
func (m member) web(t *testing.T) *http.Client {
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", m.socket)
	}}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: waitLimit}
}

func responseOf(t *testing.T, c *http.Client, url string) (code int, body string) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	response, err := c.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatalf("%s: %v", url, err)
	}
	return response.StatusCode, string(text)
}
