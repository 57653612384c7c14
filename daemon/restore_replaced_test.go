// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/restore"
)

// The snapshot is older than the certificate, and only the replaced directory knows of the revocation.
func TestRestore_KeepsTheRevocationsOfTheReplacedDirectory(t *testing.T) {
	o := advertisedOptions(t, "old")
	m := startMember(t, o)
	m.mustPut("k", "v")
	snapshot := m.backup()
	must(t, m.shutdown())
	dir, image := o.Config.DataDir, filepath.Join(shortDir(t), "state")
	must(t, os.CopyFS(image, os.DirFS(filepath.Join(dir, "state"))))
	m = startMember(t, o)
	revoked := m.issue()
	m.revoke(serialOf(revoked))
	m.mustPut("k", "later")
	must(t, m.shutdown())
	restore := func(says string) {
		t.Helper()
		done, err := Restore(o, restore.Options{File: snapshot, Confirm: func(string) bool { return true }})
		if err != nil || done.AddedRevocations != 1 || !strings.Contains(fmt.Sprint(done.Warnings), says) {
			t.Fatalf("%+v, %v, want %q", done, err, says)
		}
		m = startMember(t, o)
		m.checkRefusedAsRevoked(revoked)
		must(t, m.shutdown())
	}

	// As after a crash, the revocation is only in the raft log.
	must(t, errors.Join(os.RemoveAll(filepath.Join(dir, "state")), os.Rename(image, filepath.Join(dir, "state")), os.RemoveAll(filepath.Join(dir, "pki", "revoked.json"))))
	restore("has revision 3 of cluster")

	// Now it is only in revoked.json.
	must(t, errors.Join(os.RemoveAll(filepath.Join(dir, "state")), os.RemoveAll(filepath.Join(dir, "kept"))))
	restore("cannot read all of")
}
