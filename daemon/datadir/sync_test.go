// SPDX-License-Identifier: Apache-2.0

//go:build integration

package datadir

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki"
)

// traceSyncs calls prepare with a new data directory, and then act in a process under
// strace. If failing names a directory, its syncs fail there.
func traceSyncs(t *testing.T, prepare, act func(path string) error, failing string) (path string, trace []byte) {
	t.Helper()
	const variable = "CLEAT_TEST_TRACED_DIR"
	if path := os.Getenv(variable); path != "" {
		if err := act(path); err != nil {
			t.Fatal(err)
		}
		t.Skip("the parent process checks the rest")
	}
	path, err := filepath.EvalSymlinks(t.TempDir())
	if err == nil {
		err = openAndClose(path)
	}
	if err == nil {
		err = prepare(path)
	}
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "strace", "-f", "-y", "-e", "trace=fsync")
	if failing != "" {
		cmd.Args = append(cmd.Args, "-P", filepath.Join(path, failing), "-e", "inject=fsync:error=EIO")
	}
	cmd.Args = append(cmd.Args, os.Args[0], "-test.run", "^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"="+path)
	trace, err = cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, trace)
	}
	return path, trace
}

func expectSyncs(t *testing.T, prepare, act func(path string) error, dirs ...string) {
	t.Helper()
	path, trace := traceSyncs(t, prepare, act, "")
	for _, dir := range dirs {
		if !strings.Contains(string(trace), "<"+filepath.Join(path, dir)+">") {
			t.Errorf("%s was not synced", dir)
		}
	}
}

func openAndClose(path string) error {
	d, err := Open(path, "wal")
	if err != nil {
		return err
	}
	return d.Close()
}

func createJoinKey(path string) error {
	dir, err := (&Dir{path: path}).BeginJoin()
	if err != nil {
		return err
	}
	attempt, err := pki.Join(dir, pki.Token{})
	if err == nil {
		_, err = attempt.Request("one", nil)
	}
	return err
}

// The previous process may have been killed between a rename and its sync.
func TestOpen_SyncsTheNamesThatItFinds(t *testing.T) {
	dirs := []string{"..", ".", "raft", "raft/labels", "pki", "joining", "joining/pki.joining", "agent", "agent/users/web", "kept", "kept.new"}
	expectSyncs(t, func(path string) error {
		for _, dir := range dirs {
			if err := os.MkdirAll(filepath.Join(path, dir), 0o700); err != nil {
				return err
			}
		}
		return nil
	}, openAndClose, dirs...)
}

// The token is spent on the key, so a machine that loses the key cannot join.
func TestJoin_SyncsThePathOfANewKey(t *testing.T) {
	expectSyncs(t, openAndClose, createJoinKey, ".", "joining", "joining/pki.joining")
}

// The earlier attempt may have ended because a sync failed.
func TestJoin_SyncsThePathOfAnEarlierKey(t *testing.T) {
	expectSyncs(t, createJoinKey, createJoinKey, ".", "joining", "joining/pki.joining")
}

func TestBackup_SyncsTheNameOfANewDir(t *testing.T) {
	expectSyncs(t, openAndClose, func(path string) error {
		dir := archive.Folder{Path: filepath.Join(path, "backups")}
		_, err := dir.Save(t.Context(), archive.Backup{}, strings.NewReader("x"), func() error { return nil })
		return err
	}, ".", "backups")
}

func TestOpen_ToleratesAFailedSyncOfKeptData(t *testing.T) {
	_, trace := traceSyncs(t, func(path string) error { return os.Mkdir(filepath.Join(path, keptDir), 0o700) }, openAndClose, keptDir)
	if !strings.Contains(string(trace), "INJECTED") {
		t.Errorf("no sync failed: %s", trace)
	}
}

func TestMkdirAll_DoesNotTrustTheDirOfAFailedAttempt(t *testing.T) {
	traceSyncs(t, openAndClose, func(path string) error {
		for range 2 {
			if durable.MkdirAll(filepath.Join(path, "a", "b")) == nil {
				return errors.New("it succeeds without a sync")
			}
		}
		return nil
	}, ".")
}
