// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	hraft "github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/raft/logstore"
)

// noSync accepts writes and fails every fsync.
const noSync = "/dev/null"

// loseSyncs replaces this process's open files that match the pattern by
// noSync.
func loseSyncs(t *testing.T, pattern string) {
	t.Helper()
	descriptors, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	found := false
	for _, d := range descriptors {
		var fd int
		target, err := os.Readlink("/proc/self/fd/" + d.Name())
		if err != nil {
			continue
		}
		if ok, err := filepath.Match(pattern, target); err != nil || !ok {
			continue
		}
		if _, err := fmt.Sscan(d.Name(), &fd); err != nil {
			t.Fatal(err)
		}
		bad, err := unix.Open(noSync, unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(unix.Dup3(bad, fd, unix.O_CLOEXEC), unix.Close(bad)); err != nil {
			t.Fatal(err)
		}
		found = true
	}
	if !found {
		t.Fatalf("nobody has %s open", pattern)
	}
}

// A write without fsync fails, so it is never acknowledged.
func TestLog_FailsAWriteWithoutFsync(t *testing.T) {
	for name, c := range map[string]struct{ kind, file string }{
		"a wal segment":  {logstore.WAL, "wal/*.wal"},
		"a bolt log":     {logstore.BoltDB, "log.db"},
		"term and vote":  {logstore.WAL, "stable.db"},
		"beside the log": {logstore.BoltDB, "stable.db"},
	} {
		t.Run(name, func(t *testing.T) {
			config := config(t.TempDir())
			config.LogStore = c.kind
			if err := os.MkdirAll(config.Dir, 0o700); err != nil {
				t.Fatal(err)
			}
			votes, err := openStable(&config)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = votes.Close() }) // fails: its file was replaced
			log, err := openLog(&config)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = log.Close() }) // fails: its file was replaced
			write := func(index uint64) error {
				if c.file == stableFile {
					return votes.SetUint64(keyTerm, index)
				}
				return log.StoreLogs([]*hraft.Log{entry(index, "x")})
			}
			if err := write(1); err != nil {
				t.Fatal(err)
			}
			loseSyncs(t, filepath.Join(config.Dir, c.file))
			if err := write(2); !errors.Is(err, syscall.EINVAL) {
				t.Errorf("write without fsync: %v, want %v", err, syscall.EINVAL)
			}
		})
	}
}

// failingLog calls write in place of each write.
type failingLog struct {
	logstore.Store
	write func() error
}

func (s failingLog) StoreLogs([]*hraft.Log) error { return s.write() }

func (s failingLog) DeleteRange(_, _ uint64) error { return s.write() }

// hraft would be elected again after a failed write and continue.
func TestLog_RefusesWritesAfterAFailedOne(t *testing.T) {
	broken := 0
	d := &Log{store: failingLog{write: func() error { broken++; return errDisk }}, fail: func(error) {}}
	for range 3 {
		if err := d.StoreLog(entry(1, "x")); !errors.Is(err, errDisk) {
			t.Fatalf("err %v", err)
		}
	}
	if broken != 1 {
		t.Errorf("%d writes were tried after the first had failed", broken-1)
	}
}

func TestLog_RefusesWritesAfterAFailedDelete(t *testing.T) {
	tried, reported := 0, 0
	d := &Log{
		store: failingLog{write: func() error { tried++; return errDisk }},
		fail:  func(error) { reported++ },
	}
	for range 3 {
		if err := d.DeleteRange(1, 2); !errors.Is(err, errDisk) {
			t.Fatalf("err %v", err)
		}
	}
	if err := d.StoreLog(entry(1, "x")); !errors.Is(err, errDisk) {
		t.Fatalf("err %v", err)
	}
	if tried != 1 || reported != 1 {
		t.Errorf("%d writes were tried after the first had failed, and the failure was reported %d times", tried-1, reported)
	}
}

// The entry may have been committed, so the member cannot continue without it.
func TestLog_StopsTheMemberAtACorruptEntry(t *testing.T) {
	store := hraft.NewInmemStore()
	corrupt := entry(1, "x")
	corrupt.Extensions = entryChecksum(entry(1, "y"))
	if err := store.StoreLog(corrupt); err != nil {
		t.Fatal(err)
	}
	var reported error
	d := &Log{store: store, path: "log", fail: func(err error) { reported = err }}
	if err := d.GetLog(1, &hraft.Log{}); err == nil || !errors.Is(reported, err) {
		t.Errorf("read: %v, reported %v: want the same damage", err, reported)
	}
}

// rottenLog cannot read one entry.
type rottenLog struct {
	logstore.Store
	index uint64
	rot   func(*hraft.Log) error
}

func (s rottenLog) GetLog(index uint64, l *hraft.Log) error {
	if err := s.Store.GetLog(index, l); err != nil || index != s.index {
		return err
	}
	return s.rot(l)
}

var rots = map[string]func(*hraft.Log) error{
	"data":    func(l *hraft.Log) error { l.Data = append(l.Data, 0); return nil },
	"length":  func(*hraft.Log) error { return errors.New("short buffer") },
	"decoder": func(*hraft.Log) error { panic("out of range") },
}

func TestLog_ReportsAnyUnreadableEntryAsCorruption(t *testing.T) {
	for name, rot := range rots {
		store, err := logstore.Open(logstore.Options{Kind: logstore.BoltDB, Path: filepath.Join(t.TempDir(), "log.db")})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		l := entry(1, "x")
		l.Extensions = entryChecksum(l)
		if err := store.StoreLog(l); err != nil {
			t.Fatal(err)
		}
		var reported error
		d := &Log{store: rottenLog{store, 1, rot}, fail: func(err error) { reported = err }}
		if err := d.GetLog(1, new(hraft.Log)); err == nil || !errors.Is(reported, ErrCorrupt) {
			t.Errorf("%s: %v, reported %v, want %v", name, err, reported, ErrCorrupt)
		}
	}
}
