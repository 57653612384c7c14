// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// The story of a member with backup-to: it saves after its start, again when asked, notices a
// corrupt file, and a new member starts from the good one.
func TestBackup_MadeByTheMemberItself(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(testprocess.TempDir(t), "backups")
	m := startCleatd(t, plaintextBackups, "--backup-to="+dir)
	ctl := func(args ...string) (string, error) {
		out, err := m.Command(t, append([]string{"backup"}, args...)...).CombinedOutput()
		return string(out), err
	}
	mustRun(t, cleatctl, "--socket="+m.Socket(), "put", "foo", "bar")
	m.Await(t, `msg="backup saved"`, 1)
	if out, err := ctl("now"); err != nil || !strings.HasPrefix(out, "Saved: cleat-") || !strings.Contains(out, "-r2.db, revision 2, ") {
		t.Errorf("backup now: %v, %s", err, out)
	}
	out, err := ctl("list")
	lines := strings.Split(strings.TrimSpace(out), "\n")
	newest, _, _ := strings.Cut(lines[len(lines)-1], ",")
	if err != nil || !strings.HasSuffix(newest, "-r2.db") {
		t.Fatalf("backup list: %v, %s", err, out)
	}
	if out, err := ctl("verify"); err != nil || !strings.HasPrefix(out, "Good: "+newest) {
		t.Errorf("backup verify: %v, %s", err, out)
	}

	data := filepath.Join(testprocess.TempDir(t), "data")
	if out := mustRun(t, cleatd, "restore", dir, "--data-dir="+data); !strings.Contains(out, "The newest backup was "+filepath.Join(dir, newest)) {
		t.Errorf("restore printed %s", out)
	}
	restored := startCleatd(t, "--data-dir="+data)
	if got := mustRun(t, cleatctl, "--socket="+restored.Socket(), "get", "foo"); got != "foo\nbar\n" {
		t.Errorf("the restored member has %q", got)
	}

	file, err := os.OpenFile(filepath.Join(dir, newest), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if _, err := file.WriteAt([]byte("x"), 5000); err != nil {
		t.Fatal(err)
	}
	if out, err := ctl("verify", newest); err == nil || !strings.Contains(out, "corrupt") {
		t.Errorf("a damaged backup: %v, %s", err, out)
	}
	if out, err := ctl("verify", "other.db"); err == nil || !strings.Contains(out, `has no backup "other.db" of this cluster: cleatctl backup list shows them`) {
		t.Errorf("a missing backup: %v, %s", err, out)
	}
}

func TestBackup_WithoutADir(t *testing.T) {
	t.Parallel()
	m := startCleatd(t)
	for _, command := range []string{"list", "now", "verify"} {
		out, err := m.Command(t, "backup", command).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "this member makes no backups: set backup-to") {
			t.Errorf("backup %s: %v, %s", command, err, out)
		}
	}
}
