// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/raft/logstore"
	hraft "github.com/hashicorp/raft"
	"golang.org/x/sys/unix"
)

func entry(index uint64, command string) *hraft.Log {
	return &hraft.Log{Index: index, Term: 1, Data: groupOf(command)}
}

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

func TestLog_StopsTheMemberAfterAFailedWrite(t *testing.T) {
	var sick atomic.Bool
	m := open(t, t.TempDir(), logFailsWhile(&sick))
	m.write(t, "before")
	sick.Store(true)
	_, err := m.Propose(timeout(t), []byte("lost"))
	if !errors.Is(err, ErrUnknown) || !errors.Is(err, errDisk) {
		t.Fatalf("propose: %v, want ErrUnknown and its cause", err)
	}
	fatal := <-m.fatal
	if !errors.Is(fatal, errDisk) || !strings.Contains(fatal.Error(), filepath.Join(m.dir, "raft", walDir)) {
		t.Errorf("Fatal got %v, want the cause and the file", fatal)
	}
	sick.Store(false) // the member stays stopped when the disk recovers
	if _, err := m.Propose(timeout(t), []byte("after")); !errors.Is(err, ErrStopped) {
		t.Errorf("propose: %v, want ErrStopped", err)
	}
	if err := m.AwaitReadIndex(timeout(t)); !errors.Is(err, ErrStopped) {
		t.Errorf("sync: %v, want ErrStopped", err)
	}
	if err := m.ConfirmLeadership(timeout(t), 1); !errors.Is(err, ErrStopped) {
		t.Errorf("confirm: %v, want ErrStopped", err)
	}
	m.stop(t)
	if len(m.fatal) != 0 {
		t.Errorf("Fatal was called twice: %v", <-m.fatal)
	}
}

// hraft would be elected again after a failed write and continue.
func TestLog_RefusesWritesAfterAFailedOne(t *testing.T) {
	broken := 0
	d := &raftLog{store: &faultyLog{before: func() error { broken++; return errDisk }}, fail: func(error) {}}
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
	d := &raftLog{
		store: &faultyLog{before: func() error { tried++; return errDisk }},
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
func TestLog_StopsTheMemberAtADamagedEntry(t *testing.T) {
	store := hraft.NewInmemStore()
	damaged := entry(1, "x")
	damaged.Extensions = entryChecksum(entry(1, "y"))
	if err := store.StoreLog(damaged); err != nil {
		t.Fatal(err)
	}
	var reported error
	d := &raftLog{store: store, path: "log", fail: func(err error) { reported = err }}
	if err := d.GetLog(1, &hraft.Log{}); err == nil || !errors.Is(reported, err) {
		t.Errorf("read: %v, reported %v: want the same damage", err, reported)
	}
}

// raft-wal creates its next segment in the background, and only logs the error.
func TestLog_NamesTheSegmentThatCannotBeCreated(t *testing.T) {
	const size = 1 << 20
	m := open(t, t.TempDir(), func(c *Config) { c.SegmentBytes = size })
	m.sync(t)
	next := filepath.Join(m.dir, "raft", walDir, fmt.Sprintf("%020d-%016x.wal", m.Status().Last+3, 1))
	if err := os.WriteFile(next, nil, 0o600); err != nil { // so that it cannot be created
		t.Fatal(err)
	}
	for range 2 { // fill the segment
		m.write(t, strings.Repeat("x", size*2/3))
	}
	if _, err := m.Propose(timeout(t), []byte("finds no room")); !errors.Is(err, ErrUnknown) {
		t.Errorf("propose: %v, want ErrUnknown", err)
	}
	fatal := <-m.fatal
	if !errors.Is(fatal, os.ErrExist) || !strings.Contains(fatal.Error(), next) {
		t.Errorf("Fatal got %v, want the cause and %s", fatal, next)
	}
}

// The last write is torn at random sectors. The entry is lost, and the log ends
// before it.
func TestLog_DropsATornWrite(t *testing.T) {
	dir := t.TempDir()
	m := open(t, dir)
	for i := range 20 {
		m.write(t, fmt.Sprintf("line %d", i))
	}
	m.stop(t)
	segment := segmentOf(t, dir)
	before := read(t, segment)
	m = open(t, dir)
	m.write(t, "line 20 "+strings.Repeat("x", 3000))
	m.stop(t)
	after := read(t, segment)

	from := 0
	for after[from] == before[from] {
		from++
	}
	to := len(bytes.TrimRight(after, "\x00"))
	chance := rand.New(rand.NewPCG(1, 2))
	for range 12 {
		cut := max(from, (from+chance.IntN(to-from))&^511)
		overwrite(t, segment, from, append(bytes.Clone(after[from:cut]), make([]byte, 4<<10+to-cut)...))
		m := open(t, dir)
		m.sync(t)
		if n := len(m.state.commands()); n != 20 && n != 21 {
			t.Fatalf("torn at %d of %d to %d: %d commands, want the 20 acknowledged", cut, from, to, n)
		}
		m.write(t, "goes on")
		m.stop(t)
	}
}

// overwrite replaces a part of a file: segments are large and mostly empty.
func overwrite(t *testing.T, path string, at int, data []byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt(data, int64(at)); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

func segmentOf(t *testing.T, dir string) string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "raft", walDir, "*.wal"))
	if err != nil || len(names) != 1 {
		t.Fatalf("segments %v, %v: want one", names, err)
	}
	return names[0]
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func TestEntrySizes_CountNewest(t *testing.T) {
	var s entrySizes
	for i := uint64(1); i <= 100; i++ {
		s.add(i, 100<<10)
	}
	if got := s.countNewest(1 << 20); got < 7 || got > 10 {
		t.Errorf("%d entries of 100 KiB in 1 MiB", got)
	}
	if got := s.countNewest(0); got != 0 {
		t.Errorf("%d entries in 0 bytes", got)
	}
	s.remove(1, 95)
	if got := s.countNewest(1 << 40); got > 7 {
		t.Errorf("%d entries left of 5, with marks each 256 KiB", got)
	}
	s.remove(98, 100)
	s.add(98, 1)
	if s.last != 98 {
		t.Errorf("last %d, want 98", s.last)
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

func TestLog_ReplacesACorruptOldEntryByACheckpoint(t *testing.T) {
	for name, rot := range rots {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			one := c.start(1)
			one.write(t, "old")
			old := one.Status().Applied
			one.write(t, "new")
			one.takeSnapshot()
			c.kill(1)
			c.start(1, func(o *Config) {
				o.faults.log = func(s logstore.Store) logstore.Store { return rottenLog{s, old, rot} }
			})
			two := c.join(2)
			c.agree(t, "old", "new")
			if two.installedTimes() != 1 {
				t.Errorf("installed %d checkpoints, want 1", two.installedTimes())
			}
		})
	}
}

func TestLog_ReportsAnyUnreadableEntryAsDamage(t *testing.T) {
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
		d := &raftLog{store: rottenLog{store, 1, rot}, fail: func(err error) { reported = err }}
		if err := d.GetLog(1, new(hraft.Log)); err == nil || !errors.Is(reported, ErrDamaged) {
			t.Errorf("%s: %v, reported %v, want %v", name, err, reported, ErrDamaged)
		}
	}
}
