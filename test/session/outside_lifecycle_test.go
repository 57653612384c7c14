// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"syscall"
	"testing"
)

// The restore has no cluster key, so it replaces the cluster CA, but not the outside one.
func TestOutside_RevocationSurvivesACrashAndARestore(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	m, alice, backup := startCleatd(t, p.settings()...), p.Client(t, "alice"), p.dir+"/backup.db"
	m.must(t, "cert revoke "+p.file(t, alice))
	m.must(t, "snapshot save "+backup)
	crashed, restored := m.dataDir(t), p.dir+"/restored"
	m.process.Signal(t, syscall.SIGKILL)
	m.process.Wait()
	mustRun(t, cleatctl, "snapshot", "restore", backup, "--data-dir", restored)
	for _, dir := range []string{crashed, restored} {
		m := startCleatd(t, p.settings("--data-dir="+dir)...)
		if _, err := hold(t, m.client, p.tls(alice)); err == nil {
			t.Errorf("the member in %s accepts the revoked certificate", dir)
		}
		mustHold(t, m.client, p.tls(p.Client(t, "bob")))
	}
}
