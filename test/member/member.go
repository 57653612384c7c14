// SPDX-License-Identifier: Apache-2.0

// Package member starts a cleatd for the test suites of other projects, test/dapr and
// test/vitess. It is a module without dependencies, so that each suite runs with the
// etcd client that its project has released.
package member

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// bin is where make build puts the programs, relative to a suite.
const bin = "../../bin/"

// startTimeout is generous, because test machines are loaded.
const startTimeout = 2 * time.Minute

// Access is what a client needs to reach a member: its URL, and the paths of the files
// from cleatctl cert issue.
type Access struct{ URL, CA, Cert, Key string }

// Start runs a member until the test ends, and issues a client certificate for user.
func Start(t testing.TB, user string) Access {
	t.Helper()
	dir, err := os.MkdirTemp("", "cleat") // t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket, address := filepath.Join(dir, "s"), freeAddress(t)
	cleatd := exec.Command(bin+"cleatd", "--init-if-empty", "--data-dir", filepath.Join(dir, "data"), "--socket", socket, "--listen-client", address, "--log-level", "warn")
	cleatd.Stderr = os.Stderr
	// cleatd exits with the test, even if the test is killed.
	cleatd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cleatd.Start(); err != nil {
		t.Fatalf("%v: run make build", err)
	}
	t.Cleanup(func() {
		_ = cleatd.Process.Kill()
		_ = cleatd.Wait() // it was killed
	})
	for deadline := time.Now().Add(startTimeout); ; <-time.After(50 * time.Millisecond) {
		if err := cleatctl(socket, "endpoint", "health"); err == nil {
			break
		} else if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
	out := filepath.Join(dir, "client")
	if err := cleatctl(socket, "cert", "issue", user, "--out", out); err != nil {
		t.Fatal(err)
	}
	return Access{"https://" + address, filepath.Join(out, "ca.crt"), filepath.Join(out, user+".crt"), filepath.Join(out, user+".key")}
}

func cleatctl(socket string, args ...string) error {
	if output, err := exec.Command(bin+"cleatctl", append([]string{"--socket", socket}, args...)...).CombinedOutput(); err != nil {
		return fmt.Errorf("cleatctl %q: %w: %s", args, err, output)
	}
	return nil
}

func freeAddress(t testing.TB) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	return listener.Addr().String()
}
