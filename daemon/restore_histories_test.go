// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/backup/archive"
)

func TestRestore_ChoosesAHistoryByTheRecordedDescent(t *testing.T) {
	target := t.TempDir()
	run := func(o Options) archive.Backup {
		m := startMember(t, o)
		c := *m.d.process.Config()
		c.BackupTo, c.BackupRecipients = target, plaintext
		saved := m.putAndBackUp(&c)
		must(t, m.shutdown())
		return saved
	}
	restoreTo := func(o Options, from string, at int64, want archive.Backup) {
		t.Helper()
		done, err := Restore(o, restore.Options{File: from, AtRevision: at, Confirm: func(string) bool { return true }})
		if err != nil || filepath.Base(done.File) != want.Name() {
			t.Fatalf("%+v, %v, want %s", done, err, want.Name())
		}
	}
	old, replacement := testOptions(t, shortDir(t)), testOptions(t, shortDir(t))
	first := run(old)
	restoreTo(replacement, target, 0, first)
	second := run(replacement)

	_, err := Restore(old, restore.Options{File: target, Confirm: func(string) bool { return true }})
	if !errors.Is(err, restore.ErrWhichBackup) || !strings.Contains(err.Error(), "descends from") ||
		!strings.Contains(err.Error(), first.Name()) || !strings.Contains(err.Error(), second.Name()) {
		t.Fatalf("on a member of the replaced cluster: %v", err)
	}
	restoreTo(old, filepath.Join(target, first.Name()), 0, first)

	restoreTo(replacement, target, 0, second)
	restoreTo(replacement, target, 0, second) // this cluster has no backup of its own
	restoreTo(replacement, target, first.Revision, first)
}
