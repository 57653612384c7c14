// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// After a client's certificate is revoked, the member refuses it, the audit log has
// the steps, and openssl accepts the CRL.
func TestRevocation_RefusesTheClient(t *testing.T) {
	m := startCleatd(t)
	files := m.issue(t)
	remoteFlags := append([]string{"--endpoints=" + m.client, "--command-timeout=5s"}, files...)
	if out, err := exec.Command(program(t, cleatctl), append(remoteFlags, "put", "k", "v")...).CombinedOutput(); err != nil {
		t.Fatalf("put with a valid certificate: %v: %s", err, out)
	}
	crt := strings.TrimPrefix(files[1], "--cert=")
	if out := m.must(t, "cert show "+crt); !strings.Contains(out, "name: alice\nprofile: client\n") || !strings.Contains(out, "state: good\n") {
		t.Errorf("cert show: %s", out)
	}
	if done := m.must(t, "cert revoke alice --reason key-compromise"); !strings.Contains(done, ", alice, client, , ") || !strings.Contains(done, "(key-compromise)") {
		t.Errorf("cert revoke: %s", done)
	}
	out, err := exec.Command(program(t, cleatctl), append(remoteFlags, "get", "k")...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "the member rejects the certificate") {
		t.Errorf("get with a revoked certificate: %v: %s", err, out)
	}
	if out := m.must(t, "cert show "+crt); !strings.Contains(out, "state: revoked ") {
		t.Errorf("cert show: %s", out)
	}
	if _, stderr, ok := m.ctl(t, "cert revoke nobody"); ok || !strings.Contains(stderr, "cert list shows them") {
		t.Errorf("cert revoke of an unknown name: %s", stderr)
	}
	testprocess.Eventually(t, "the audit log has all events", func() error {
		response := m.must(t, "audit")
		for _, want := range []string{"issue: certificate issued name=alice", "revoke: certificate revoked name=alice", "refuse: connection refused door=client reason=revoked remote=127.0.0.1:"} {
			if !strings.Contains(response, want) {
				return fmt.Errorf("no %q in\n%s", want, response)
			}
		}
		return nil
	})

	openssl, err := exec.LookPath("openssl")
	if err != nil {
		t.Skip("openssl is not installed: apt-get install openssl")
	}
	dir := t.TempDir()
	crl, issuers := filepath.Join(dir, "crl.pem"), filepath.Join(dir, "issuers.pem")
	var chain []byte // the intermediate certificate, which follows the client's, and the root
	for _, path := range []string{crt, strings.TrimPrefix(files[0], "--cacert=")} {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		chain = append(chain, text...)
	}
	if err := os.WriteFile(issuers, chain, 0o600); err != nil {
		t.Fatal(err)
	}
	testprocess.Eventually(t, "openssl finds alice in the CRL", func() error {
		m.must(t, "cert crl --out "+crl)
		out, err := exec.Command(openssl, "crl", "-in", crl, "-verify", "-CAfile", issuers, "-noout", "-text").CombinedOutput()
		if err != nil || !strings.Contains(string(out), "verify OK") || !strings.Contains(string(out), "Key Compromise") {
			return fmt.Errorf("%v: %s", err, out)
		}
		return nil
	})
}

// With the exported cluster key a restored cluster keeps its CA, so that clients can
// use their certificates. Without it they need new ones.
func TestRestore_KeepsTheCAWithTheExportedKey(t *testing.T) {
	t.Parallel()
	one := startCleatd(t)
	alice := one.issue(t)
	dir := t.TempDir()
	exported, pass, backup := filepath.Join(dir, "key.age"), filepath.Join(dir, "pass"), filepath.Join(dir, "backup.db")
	if err := os.WriteFile(pass, []byte("six words that nobody else knows\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, _, _ := one.ctl(t, "doctor"); !strings.Contains(out, "was never exported") {
		t.Errorf("cleatctl doctor does not report the missing export:\n%s", out)
	}
	one.must(t, "ca key export "+exported+" --passphrase-file "+pass)
	if out, _, _ := one.ctl(t, "doctor"); strings.Contains(out, "never exported") || !strings.Contains(out, "was exported") {
		t.Errorf("cleatctl doctor still reports a missing export:\n%s", out)
	}
	one.must(t, "put k v")
	one.must(t, "snapshot save "+backup)
	if got := restoreToEtcd(t, backup).ctl("get", "k", "--print-value-only"); got != "v\n" {
		t.Errorf("etcd has %q", got)
	}

	kept := filepath.Join(dir, "kept")
	out := mustRun(t, cleatctl, "snapshot", "restore", backup, "--data-dir", kept, "--cluster-key", exported, "--passphrase-file", pass)
	if !strings.Contains(out, "The CA is kept: the certificates of 1 client or service stay valid") {
		t.Errorf("restore printed %s", out)
	}
	two := startCleatd(t, "--data-dir="+kept)
	if got := mustRun(t, cleatctl, append(alice, "--endpoints="+two.client, "get", "k", "--print-value-only")...); got != "v\n" {
		t.Errorf("alice gets %q", got)
	}

	lost := filepath.Join(dir, "lost")
	out = mustRun(t, cleatctl, "snapshot", "restore", backup, "--data-dir", lost)
	if !strings.Contains(out, "creates a new CA: issue new certificates to 1 client or service") || !strings.Contains(out, "\n  alice\n") {
		t.Errorf("restore printed %s", out)
	}
}

func TestClusterKey_LockAndRotate(t *testing.T) {
	t.Parallel()
	one := startCleatd(t)
	one.must(t, "ca lock")
	if _, stderr, ok := one.ctl(t, "cert issue bob --out "+t.TempDir()); ok || !strings.Contains(stderr, "locked") {
		t.Errorf("cert issue while the key is locked: %s", stderr)
	}
	if out, _, _ := one.ctl(t, "status"); !strings.Contains(out, "LOCKED") || !strings.Contains(out, "cleatctl ca unlock") {
		t.Errorf("status printed\n%s", out)
	}
	one.must(t, "put k v")
	if _, stderr, ok := one.ctl(t, "ca lock --remove-file --yes"); ok || !strings.Contains(stderr, "ca key export") {
		t.Errorf("removal of the only key: %s", stderr)
	}
	one.must(t, "ca unlock")
	one.must(t, "cert issue bob --out "+t.TempDir())
	if out := one.must(t, "ca key rotate"); !strings.Contains(out, "all members have it") {
		t.Errorf("ca key rotate printed %s", out)
	}
	one.must(t, "cert issue carol --out "+t.TempDir())
}
