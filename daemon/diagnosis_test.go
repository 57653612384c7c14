// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// Devices that fail like a disk: the first refuses every write, the second
// accepts writes but fails to sync them.
const (
	noWrite = "/dev/full"
	noSync  = "/dev/null"
)

// breakDisk replaces this process's open descriptors of a file by a device, so
// that its user gets real errors from the kernel.
func breakDisk(t *testing.T, file, device string) {
	t.Helper()
	descriptors, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	found := false
	for _, d := range descriptors {
		var fd int
		if target, err := os.Readlink("/proc/self/fd/" + d.Name()); err != nil || target != file {
			continue
		}
		if _, err := fmt.Sscan(d.Name(), &fd); err != nil {
			t.Fatal(err)
		}
		bad, err := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(unix.Dup3(bad, fd, unix.O_CLOEXEC), unix.Close(bad)); err != nil {
			t.Fatal(err)
		}
		found = true
	}
	if !found {
		t.Fatalf("%s is not open", file)
	}
}

// addFreePages makes room in a bolt file for all that a test writes. A file that
// must grow fails before its write: bbolt asks for its size, and a device has none.
func addFreePages(t *testing.T, file string) {
	t.Helper()
	db, err := bbolt.Open(file, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	name := []byte("filler")
	fill := func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucket(name)
		if err != nil {
			return err
		}
		return b.Put(name, make([]byte, 4<<20))
	}
	free := func(tx *bbolt.Tx) error { return tx.DeleteBucket(name) }
	if err := errors.Join(db.Update(fill), db.Update(free), db.Close()); err != nil {
		t.Fatal(err)
	}
}

// onlyMatch returns the only file that matches.
func onlyMatch(t *testing.T, pattern ...string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(pattern...))
	if err != nil || len(files) != 1 {
		t.Fatalf("%s: %v, %v", filepath.Join(pattern...), files, err)
	}
	return files[0]
}

func TestDiskFault_LogWriteStopsTheMember(t *testing.T) {
	for name, c := range map[string]struct{ log, file, device, cause string }{
		"write to a wal segment": {"wal", "wal/*.wal", noWrite, "no space left on device"},
		"sync of a wal segment":  {"wal", "wal/*.wal", noSync, "invalid argument"},
		"write to a boltdb log":  {"boltdb", "log.db", noWrite, "no space left on device"},
		"sync of a boltdb log":   {"boltdb", "log.db", noSync, "invalid argument"},
	} {
		t.Run(name, func(t *testing.T) {
			o := testOptions(t, shortDir(t))
			o.Config.RaftLog = c.log
			if c.log == "boltdb" {
				startMember(t, o).checkWorks()
				addFreePages(t, onlyMatch(t, o.Config.DataDir, "raft", c.file))
			}
			m := startMember(t, o)
			for i := range 20 {
				if err := m.put(fmt.Sprint(i), 100); err != nil {
					t.Fatal(err)
				}
			}
			file := onlyMatch(t, o.Config.DataDir, "raft", c.file)
			breakDisk(t, file, c.device)
			if _, err := m.client.Put(testContext(t), "lost", "v"); err == nil {
				t.Error("an acknowledged write is lost")
			}
			checkDiskError(t, m.awaitExit(), file, c.cause)
			again := startOnCopy(t, o)
			again.checkKeys(20, 100)
			again.checkWorks()
		})
	}
}

// checkDiskError checks the error of a member that a disk fault has stopped: one
// line with the file, the cause and advice.
func checkDiskError(t *testing.T, err error, words ...string) {
	t.Helper()
	for _, want := range append(words, "restart cleatd: no acknowledged write is lost") {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the member ended with %v, want %q", err, want)
		}
	}
}

// A restart would found an empty cluster, so the error wraps ErrConfig.
func TestDiskFault_MissingDataDirectoryGetsNoAdviceToRestart(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	if err := os.Rename(o.Config.DataDir, o.Config.DataDir+".moved"); err != nil {
		t.Fatal(err)
	}
	err := m.awaitExit()
	if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "if it is lost, restore the newest") || strings.Contains(err.Error(), "no acknowledged write") {
		t.Errorf("the member exited with %v", err)
	}
}

func TestDiskFault_StoreWriteStopsTheMember(t *testing.T) {
	const size = 64 << 10
	syncs := func(k errorfs.OpKind) bool {
		return k == errorfs.OpFileSync || k == errorfs.OpFileSyncData || k == errorfs.OpFileSyncTo
	}
	for name, c := range map[string]struct {
		file  string // part of its name
		fails func(errorfs.OpKind) bool
	}{
		"making of a table":     {".sst", func(k errorfs.OpKind) bool { return k == errorfs.OpCreate }},
		"write of records":      {".blob", func(k errorfs.OpKind) bool { return k == errorfs.OpFileWrite }},
		"sync of records":       {".blob", syncs},
		"last sync of records":  {".blob", func(k errorfs.OpKind) bool { return k == errorfs.OpFileSyncData }},
		"write to a table":      {".sst", func(k errorfs.OpKind) bool { return k == errorfs.OpFileWrite }},
		"sync of a table":       {".sst", syncs},
		"write to the manifest": {"MANIFEST", func(k errorfs.OpKind) bool { return k == errorfs.OpFileWrite }},
		"sync of the manifest":  {"MANIFEST", syncs},
	} {
		t.Run(name, func(t *testing.T) {
			var sick atomic.Bool
			o := testOptions(t, shortDir(t))
			o.useSmallTables()
			o.stopTimeout = 0 // Pebble never returns from some failed writes
			o.faults.state = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if sick.Load() && c.fails(op.Kind) && strings.Contains(op.Path, c.file) {
					return &os.PathError{Op: "write", Path: op.Path, Err: syscall.EIO}
				}
				return nil
			}))
			m := startMember(t, o)
			sick.Store(true)
			acknowledged := m.fillDisk(size)
			checkDiskError(t, m.awaitExit(), filepath.Join(o.Config.DataDir, "state"), c.file, "input/output error")
			again := startOnCopy(t, o)
			again.checkKeys(acknowledged, size)
			again.checkWorks()
		})
	}
}

func TestDiskFault_StoreReadStopsTheMember(t *testing.T) {
	var sick atomic.Bool
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	for i := range 20 {
		if err := m.put(fmt.Sprint(i), 100<<10); err != nil {
			t.Fatal(err)
		}
	}
	if err := m.shutdown(); err != nil {
		t.Fatal(err)
	}
	o.faults.state = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if sick.Load() && op.Kind == errorfs.OpFileReadAt {
			return &os.PathError{Op: "read", Path: op.Path, Err: syscall.EIO}
		}
		return nil
	}))
	m = startMember(t, o)
	sick.Store(true)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	if r, err := m.client.Get(ctx, "1"); err == nil {
		t.Errorf("a read of a disk that fails answered %v", r)
	}
	checkDiskError(t, m.awaitExit(), ".blob", "input/output error")
	m = startOnCopy(t, o)
	m.checkKeys(20, 100<<10)
	m.checkWorks()
}

// Without snapshots the log would grow without a limit.
func TestDiskFault_SnapshotWriteStopsTheMember(t *testing.T) {
	const size = 64 << 10
	o := testOptions(t, shortDir(t))
	o.useSmallTables()
	m := startMember(t, o)
	labels := filepath.Join(o.Config.DataDir, "raft", "labels")
	if err := errors.Join(os.Remove(labels), os.WriteFile(labels, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	acknowledged := m.fillDisk(size)
	checkDiskError(t, m.awaitExit(), labels, "not a directory")
	if err := os.Remove(labels); err != nil {
		t.Fatal(err)
	}
	m = startOnCopy(t, o)
	m.checkKeys(acknowledged, size)
	m.checkWorks()
}

// fillDisk writes values of size bytes until the member refuses, and returns the
// number of acknowledged ones.
func (m *testMember) fillDisk(size int) int {
	m.t.Helper()
	n, _ := m.writeUntilRefused(size)
	return n
}

// writeUntilRefused is fillDisk, and also returns the refusal. The next write may succeed,
// because the store frees files in the background.
func (m *testMember) writeUntilRefused(size int) (acknowledged int, refusal error) {
	m.t.Helper()
	for i := range 1 << 30 / size {
		err := m.put(fmt.Sprint(i), size)
		if errors.Is(err, context.DeadlineExceeded) {
			m.t.Fatal("the member neither accepts nor refuses a write")
		}
		if err != nil {
			return i, err
		}
	}
	m.t.Fatal("the member accepts every write")
	return 0, nil
}

// checkWorks checks that the member accepts a write and stops in order.
func (m *testMember) checkWorks() {
	m.t.Helper()
	if err := m.put("works", 100); err != nil {
		m.t.Error(err)
	}
	if err := m.shutdown(); err != nil {
		m.t.Error(err)
	}
}
