// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/settings"
)

func mustOpenDir(t *testing.T, path string) *Dir {
	t.Helper()
	d, err := Open(path, "wal")
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// mustFound opens a directory, and founds a cluster in it.
func mustFound(t *testing.T, path string) *Dir {
	t.Helper()
	d := mustOpenDir(t, path)
	if err := d.Found(Founding{RaftLog: "wal"}); err != nil {
		t.Fatal(err)
	}
	return d
}

func TestDataDir_KeepsItsIDs(t *testing.T) {
	path := filepath.Join(t.TempDir(), "data")
	first := mustFound(t, path)
	if !first.created || first.ClusterID() == 0 || first.MemberID() == 0 {
		t.Errorf("new directory: %+v", first)
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	again := mustOpenDir(t, path)
	if again.created || again.member != first.member {
		t.Errorf("reopened as %+v, was %+v", again.member, first.member)
	}
}

func TestDataDir_RefusesWhatDoesNotMatch(t *testing.T) {
	for name, c := range map[string]struct {
		spoil func(t *testing.T, path string)
		want  string
	}{
		"another raft log": {func(t *testing.T, path string) {
			member(t, path, `{"format":1,"cluster_id":"1","member_id":"2","raft_log":"boltdb"}`)
		}, `created with raft-log = "boltdb", but the setting is "wal"`},
		"a newer format": {func(t *testing.T, path string) {
			member(t, path, `{"format":9,"cluster_id":"1","member_id":"2","raft_log":"wal"}`)
		}, "has format 9, but this cleatd supports only 1"},
		"not an ID": {func(t *testing.T, path string) {
			member(t, path, `{"format":1,"cluster_id":"x","member_id":"2","raft_log":"wal"}`)
		}, "is corrupt"},
		"cut":            {func(t *testing.T, path string) { member(t, path, `{"format":1`) }, "is corrupt"},
		"no member.json": {func(t *testing.T, path string) { mkdir(t, filepath.Join(path, "raft")) }, "but no member.json"},
		"a file":         {func(t *testing.T, path string) { mkdir(t, filepath.Dir(path)); write(t, path, "") }, "not a directory"},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "data")
			c.spoil(t, path)
			_, err := Open(path, "wal")
			if !errors.Is(err, settings.ErrConfig) || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want ErrConfig with %q", err, c.want)
			}
		})
	}
}

func TestDataDir_UnlockedAfterRefusal(t *testing.T) {
	path := filepath.Join(t.TempDir(), "data")
	if err := mustFound(t, path).Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(path, "boltdb"); err == nil {
		t.Fatal("opened with the wrong log")
	}
	mustOpenDir(t, path)
}

func member(t *testing.T, path, text string) {
	t.Helper()
	mkdir(t, path)
	write(t, filepath.Join(path, "member.json"), text)
}

func mkdir(t *testing.T, path string) {
	t.Helper()
	if err := os.MkdirAll(path, 0o700); err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Each prefix of the renames is what a crash can leave.
func TestDataDir_MoveAsideContinuesAfterACrash(t *testing.T) {
	t.Parallel()
	parts := []string{"state", "raft", "pki", "member.json"}
	for done := range len(parts) + 1 {
		path := t.TempDir()
		old := mustFound(t, path)
		for _, dir := range []string{"state", "raft", "pki", "joining/pki", movingDir} {
			mkdir(t, filepath.Join(path, dir))
		}
		for _, dir := range parts[:3] {
			write(t, filepath.Join(path, dir, "old"), "")
		}
		write(t, old.joinPath("pki/new"), "")
		must(t, old.WriteJoinedMember(1, 2, "wal", "", JoinRecord{}), old.Close())
		for _, part := range parts[:done] {
			must(t, os.Rename(filepath.Join(path, part), filepath.Join(path, movingDir, part)))
		}
		d := mustOpenDir(t, path)
		names := d.KeptNames()
		if d.MemberID() != 2 || len(names) != 1 || !exists(filepath.Join(path, "pki/new")) || exists(filepath.Join(path, "state")) {
			t.Fatalf("after %d renames: member %v keeps %v", done, d.member, names)
		}
		for _, file := range []string{"state/old", "raft/old", "pki/old"} {
			if !exists(d.KeptPath(names[0] + "/" + file)) {
				t.Errorf("after %d renames: %s is lost", done, file)
			}
		}
		if kept := mustOpenDir(t, d.KeptPath(names[0])); kept.member != old.member {
			t.Errorf("after %d renames: %v is kept", done, kept.member)
		}
	}
}

func TestForeignFiles_AcceptedInANewDirectory(t *testing.T) {
	c := settings.Default()
	c.DataDir = filepath.Join(t.TempDir(), "data")
	c.TokenFile = filepath.Join(c.DataDir, "token")
	c.AuthToken = "jwt,sign-method=HS256,priv-key=" + filepath.Join(c.DataDir, "keys", "jwt")
	mkdir(t, c.DataDir)
	for _, name := range []string{"LOCK", "removed", "member.json.tmp", "member.json.new", "restoring.new", ".bash_history", "cleatd.toml", "token"} {
		write(t, filepath.Join(c.DataDir, name), "")
	}
	for _, name := range []string{"lost+found", "joining", "keys", ".config"} {
		mkdir(t, filepath.Join(c.DataDir, name))
	}
	if err := CheckForeignFiles(&c); err != nil {
		t.Error(err)
	}
	write(t, filepath.Join(c.DataDir, "foreign"), "")
	if err := CheckForeignFiles(&c); err == nil {
		t.Error("a foreign file was accepted")
	}
	write(t, filepath.Join(c.DataDir, "member.json"), "")
	if err := CheckForeignFiles(&c); err != nil {
		t.Errorf("beside a member: %v", err)
	}
}

// must ends the test at the first error.
func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}
