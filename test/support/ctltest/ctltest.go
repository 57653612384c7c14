// SPDX-License-Identifier: Apache-2.0

// Package ctltest runs cleatctl against fake members, for the tests of the packages below
// ctl. It does not import ctl, so tests inside those packages can use it.
package ctltest

import (
	"bytes"
	"context"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
)

// program is ctl.Main. It is set before the first test runs.
var program func(args []string, stdin io.Reader, stdout, stderr io.Writer) int

// Suite is the tests of one package, for its TestMain.
type Suite struct {
	M    *testing.M
	Main func(args []string, stdin io.Reader, stdout, stderr io.Writer) int // ctl.Main
}

// Run runs the tests without the caller's environment variables and contexts, and returns
// the exit code.
func (s Suite) Run() int {
	program = s.Main
	for _, variable := range os.Environ() {
		if strings.HasPrefix(variable, "ETCDCTL_") || strings.HasPrefix(variable, "CLEATCTL_") {
			name, _, _ := strings.Cut(variable, "=")
			_ = os.Unsetenv(name)
		}
	}
	_ = os.Setenv("XDG_CONFIG_HOME", "/nonexistent")
	// Tests of refused commands name hosts. If a command is not refused by
	// mistake, it must not look them up.
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("ctl: tests have no name server")
	}}
	return s.M.Run()
}

// Run runs a command line with an empty standard input.
func Run(t *testing.T, line ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, talk bytes.Buffer
	code = program(append([]string{"cleatctl"}, line...), strings.NewReader(""), &out, &talk)
	return code, out.String(), talk.String()
}

// Admin is a member's Admin service that only reports a status.
type Admin struct {
	admin.UnimplementedAdminServer
	Reports *admin.StatusResponse
	Wanted  *admin.StatusRequest // of the last Status
}

func (o *Admin) Status(_ context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
	o.Wanted = r
	return o.Reports, nil
}

// Open serves the Admin on a socket and returns its path.
func (o *Admin) Open(t *testing.T) string { return Serve(t, o) }

// Serve serves an Admin service and further services on a Unix socket until the test
// has finished, and returns the socket's path.
func Serve(t *testing.T, whole admin.AdminServer, more ...func(grpc.ServiceRegistrar)) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "ctl") // t.TempDir's names are too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "s")
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	admin.RegisterAdminServer(server, whole)
	for _, register := range more {
		register(server)
	}
	done := make(chan error, 1)
	go func() { done <- server.Serve(listener) }()
	t.Cleanup(func() { server.Stop(); <-done; _ = os.RemoveAll(dir) })
	return path
}

// WriteFile writes a file, and creates its directory.
func WriteFile(t *testing.T, path, text string, mode os.FileMode) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), mode), os.Chmod(path, mode)); err != nil {
		t.Fatal(err)
	}
}

// OwnContexts gives the test a configuration directory of its own.
func OwnContexts(t *testing.T) {
	t.Helper()
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
}

// EnterPod makes this process look like one in a pod, and returns the directory with the
// files of its service account.
func EnterPod(t *testing.T, api http.Handler) string {
	t.Helper()
	server := httptest.NewTLSServer(api)
	t.Cleanup(server.Close)
	host, port, err := net.SplitHostPort(server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("KUBERNETES_SERVICE_HOST", host)
	t.Setenv("KUBERNETES_SERVICE_PORT", port)
	dir := t.TempDir()
	for name, text := range map[string][]byte{
		"token": []byte("t0ken\n"), "namespace": []byte("shop"),
		"ca.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}
