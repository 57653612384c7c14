// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// Ctl runs cleatctl at the member's socket and returns its stdout. The command must succeed.
func (m *Member) Ctl(t testing.TB, args ...string) string {
	t.Helper()
	stdout, stderr, ok := m.TryCtl(t, args...)
	if !ok {
		t.Fatalf("cleatctl %s: %s%s", strings.Join(args, " "), stdout, stderr)
	}
	return stdout
}

// CtlFails runs cleatctl at the member's socket and returns its stderr. The command must fail.
func (m *Member) CtlFails(t testing.TB, args ...string) string {
	t.Helper()
	stdout, stderr, ok := m.TryCtl(t, args...)
	if ok {
		t.Fatalf("cleatctl %s succeeded, but must fail: %s%s", strings.Join(args, " "), stdout, stderr)
	}
	return stderr
}

// TryCtl runs cleatctl at the member's socket, and reports whether it exited with code 0.
func (m *Member) TryCtl(t testing.TB, args ...string) (stdout, stderr string, ok bool) {
	t.Helper()
	var messages strings.Builder
	command := m.Command(t, args...)
	command.Stderr = &messages
	output, err := command.Output()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	return string(output), messages.String(), err == nil
}

// Command returns a cleatctl for the member's socket that has not started. The caller may set
// its streams and environment, or run it in the background with [testprocess.Start].
func (m *Member) Command(t testing.TB, args ...string) *exec.Cmd {
	t.Helper()
	path := program(t, m.Cleatctl, "bin/cleatctl")
	return exec.Command(path, append([]string{"--socket=" + m.Socket()}, args...)...)
}

// Endpoint returns the member's socket as an endpoint of etcd's client.
func (m *Member) Endpoint() string { return "unix://" + m.Socket() }

// Client returns a new etcd client of the member's socket, which reconnects after a restart. It is
// closed with the test, unless the caller closes it earlier.
func (m *Member) Client(t testing.TB) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{m.Endpoint()},
		DialTimeout: testprocess.Timeout,
		Logger:      zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() }) // it may be closed already
	return client
}

// Certificate is a client certificate from the cluster CA. Every member's client port accepts it.
type Certificate struct {
	Dir               string // has the three files
	CAFile            string
	CertFile, KeyFile string
}

// IssueCertificate is IssueCertificateIn with a temporary directory.
func (m *Member) IssueCertificate(t testing.TB, user string) Certificate {
	t.Helper()
	return m.IssueCertificateIn(t, filepath.Join(t.TempDir(), user), user)
}

// IssueCertificateIn issues a client certificate for a user, and writes its files to a directory.
func (m *Member) IssueCertificateIn(t testing.TB, dir, user string) Certificate {
	t.Helper()
	m.Ctl(t, "cert", "issue", user, "--out", dir)
	return Certificate{
		Dir:      dir,
		CAFile:   filepath.Join(dir, "ca.crt"),
		CertFile: filepath.Join(dir, user+".crt"),
		KeyFile:  filepath.Join(dir, user+".key"),
	}
}

// Flags returns the flags with which cleatctl and etcdctl use the certificate.
func (c Certificate) Flags() []string {
	return []string{"--cacert=" + c.CAFile, "--cert=" + c.CertFile, "--key=" + c.KeyFile}
}

// TLS returns the configuration with which a Go client uses the certificate.
func (c Certificate) TLS(t testing.TB) *tls.Config {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(c.CertFile, c.KeyFile)
	if err != nil {
		t.Fatal(err)
	}
	bundle, err := os.ReadFile(c.CAFile)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(bundle)
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots, MinVersion: tls.VersionTLS13}
}
