// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"crypto/tls"
	"errors"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cleatd/cleat/test/support/testca"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// The restore has no cluster key, so it replaces the cluster CA, but not the outside one.
func TestOutside_RevocationSurvivesACrashAndARestore(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	m, alice, backup := startCleatd(t, p.settings()...), p.Client(t, "alice"), p.dir+"/backup.db"
	m.must(t, "cert revoke "+p.file(t, alice))
	m.must(t, "snapshot save "+backup)
	crashed, restored := m.dataDir(t), p.dir+"/restored"
	m.Kill()
	mustRun(t, cleatctl, "snapshot", "restore", backup, "--data-dir", restored)
	for _, dir := range []string{crashed, restored} {
		m := startCleatd(t, p.settings("--data-dir="+dir)...)
		if _, err := hold(t, m.client, p.tls(alice)); err == nil {
			t.Errorf("the member in %s accepts the revoked certificate", dir)
		}
		mustHold(t, m.client, p.tls(p.Client(t, "bob")))
	}
}

// The file has the cluster's root if that was imported, or if two sites share one bundle.
func TestOutside_RotationCutsOffOnlyTheOldClusterCA(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"--intermediate", "--root"} {
		p := newOutsidePKI(t)
		m := startCleatd(t, p.settings()...)
		files, next := m.issue(t), testca.Root(t, "next")
		root, err := os.ReadFile(strings.TrimPrefix(files[0], "--cacert="))
		if err != nil {
			t.Fatal(err)
		}
		testca.Write(t, p.bundle, append(root, testca.PEM(p.Cert, next)...))
		m.awaitOutput(t, "doctor "+p.file(t, next.Client(t, "bob")), "accepts it")
		var handshakes atomic.Int64
		config := p.tls(p.Client(t, "bob"))
		config.VerifyConnection = func(tls.ConnectionState) error { handshakes.Add(1); return nil }
		bob := connectTLS(t, config, m)
		if _, err := bob.Put(t.Context(), "k", "v"); err != nil {
			t.Fatal(err)
		}
		m.must(t, "ca rotate --until=issuing "+kind)
		testprocess.Eventually(t, "the rotation finishes", func() error {
			if _, stderr, ok := m.ctl(t, "ca rotate --finish --force"); !ok {
				return errors.New(stderr)
			}
			return nil
		})
		if out, _, ok := m.ctl(t, "doctor "+strings.TrimPrefix(files[1], "--cert=")); ok || !strings.Contains(out, "dropped") {
			t.Errorf("after ca rotate %s, doctor printed %s", kind, out)
		}
		if _, err := bob.Get(t.Context(), "k"); err != nil || handshakes.Load() != 1 {
			t.Errorf("the outside client: %v, after %d handshakes", err, handshakes.Load())
		}
	}
}
