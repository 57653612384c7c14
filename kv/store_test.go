// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/cleatd/cleat/kv/internal/engine"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func open(t testing.TB, fs vfs.FS) *Store {
	t.Helper()
	s, err := Open(Options{Dir: "db", FS: fs, ValueSeparationBytes: 1, EventCacheBytes: 4096, Fatal: func(err error) { t.Errorf("fatal: %v", err) }})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func newStore(t testing.TB) *Store {
	t.Helper()
	s := open(t, vfs.NewMem())
	t.Cleanup(func() { _ = s.Close() }) // some tests close it themselves
	return s
}

func readFile(fs vfs.FS, name string) ([]byte, error) {
	f, err := fs.Open(name)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(f)
	return data, errors.Join(err, f.Close())
}

func writeFile(fs vfs.FS, name, data string) error {
	f, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = io.WriteString(f, data)
	return errors.Join(err, f.Sync(), f.Close())
}

// put commits one put as log entry index.
func put(t testing.TB, s *Store, index uint64, key, value string) {
	t.Helper()
	b := s.NewBatch()
	defer b.Close()
	txn := b.Begin()
	txn.Put([]byte(key), []byte(value), 0)
	txn.End()
	if err := b.Commit(index); err != nil {
		t.Fatal(err)
	}
}

func TestFlush_CrashLosesOnlyLaterEntries(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := open(t, fs)
	for i := uint64(1); i <= 10; i++ {
		put(t, s, i, fmt.Sprintf("k%d", i), "v")
		if i == 6 {
			if err := s.Flush(); err != nil {
				t.Fatal(err)
			}
		}
	}
	if s.DurableIndex() != 6 || s.AppliedIndex() != 10 {
		t.Errorf("durable %d, applied %d", s.DurableIndex(), s.AppliedIndex())
	}
	crashed := open(t, fs.CrashClone(vfs.CrashCloneCfg{}))
	if got := crashed.AppliedIndex(); got != 6 {
		t.Errorf("applied index %d after a crash, want 6", got)
	}
	r, err := crashed.Range(everything, ReadOptions{})
	if err != nil || r.Count != 6 || r.Revision != 7 {
		t.Errorf("after a crash: %d keys, revision %d, %v", r.Count, r.Revision, err)
	}
}

func TestClose_MakesEverythingDurable(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := open(t, fs)
	put(t, s, 1, "a", "1")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	again := open(t, fs.CrashClone(vfs.CrashCloneCfg{}))
	if again.Revision() != 2 || again.AppliedIndex() != 1 {
		t.Errorf("revision %d, applied %d", again.Revision(), again.AppliedIndex())
	}
}

func TestFlush_DoesNotSpinOnABrokenDisk(t *testing.T) {
	const attempts = 10
	var created atomic.Int64
	retried := make(chan struct{})
	disk := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind != errorfs.OpCreate || !strings.HasSuffix(op.Path, ".sst") {
			return nil
		}
		if created.Add(1) == attempts {
			close(retried)
		}
		return errorfs.ErrInjected
	}))
	s, err := Open(Options{Dir: "db", FS: disk, Fatal: func(error) {}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	put(t, s, 1, "a", "1")
	began := time.Now()
	if err := s.Flush(); !errors.Is(err, ErrFailed) {
		t.Fatalf("flush: %v, want ErrFailed", err)
	}
	<-retried
	if took := time.Since(began); took < (attempts-1)*engine.BackgroundBackoff {
		t.Errorf("%d attempts in %v", attempts, took)
	}
}

func TestStore_StopsOnceWhenTheDiskFails(t *testing.T) {
	for name, fails := range map[string]func(errorfs.OpKind) bool{
		"write": func(k errorfs.OpKind) bool { return k == errorfs.OpFileWrite || k == errorfs.OpCreate },
		"sync": func(k errorfs.OpKind) bool {
			return k == errorfs.OpFileSync || k == errorfs.OpFileSyncData || k == errorfs.OpFileSyncTo
		},
	} {
		t.Run(name, func(t *testing.T) {
			var broken atomic.Bool
			inject := errorfs.InjectorFunc(func(op errorfs.Op) error {
				if broken.Load() && fails(op.Kind) {
					return errorfs.ErrInjected
				}
				return nil
			})
			reported := make(chan error, 2) // capacity 2 detects a second call
			s, err := Open(Options{Dir: "db", FS: errorfs.Wrap(vfs.NewMem(), inject), Fatal: func(err error) { reported <- err }})
			if err != nil {
				t.Fatal(err)
			}
			put(t, s, 1, "a", "1")
			broken.Store(true)
			if err := s.Flush(); !errors.Is(err, ErrFailed) {
				t.Errorf("flush: %v, want ErrFailed", err)
			}
			broken.Store(false)
			if s.DurableIndex() != 0 {
				t.Errorf("durable index %d after a failed flush", s.DurableIndex())
			}
			b := s.NewBatch()
			b.Begin().Put([]byte("b"), nil, 0)
			if err := b.Commit(2); !errors.Is(err, ErrFailed) {
				t.Errorf("commit: %v, want ErrFailed", err)
			}
			b.Close()
			if cause := <-reported; !errors.Is(cause, errorfs.ErrInjected) {
				t.Errorf("Fatal got %v", cause)
			}
			_ = s.Close() // it has failed already, and must not report again
			if len(reported) != 0 {
				t.Errorf("Fatal was called again: %v", <-reported)
			}
		})
	}
}

func TestStore_NamesACorruptFile(t *testing.T) {
	for name, c := range map[string]struct {
		kind string
		at   int64
	}{
		"table": {".sst", 100}, "records": {".blob", 100}, "end of the records": {".blob", -10},
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			s := open(t, fs)
			for i := uint64(1); i <= 200; i++ {
				put(t, s, i, fmt.Sprintf("key%d", i), strings.Repeat(fmt.Sprint(i), 50))
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			corrupt := corruptionOnly(t, fs, c.kind, c.at)
			var cause error
			again, err := Open(Options{Dir: "db", FS: fs, Fatal: func(err error) { cause = errors.Join(cause, err) }})
			if err == nil {
				_, err = again.Range(everything, ReadOptions{})
			}
			if err == nil {
				t.Fatal("a damaged store returned no error")
			}
			if text := fmt.Sprint(err, cause); !strings.Contains(text, corrupt) {
				t.Errorf("%s is not named: %s", corrupt, text)
			}
		})
	}
}

// damageOnly changes a byte of the only file with the extension and returns its
// name.
func corruptionOnly(t *testing.T, fs vfs.FS, kind string, at int64) (corrupt string) {
	t.Helper()
	names, err := fs.List("db")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, kind) {
			if corrupt != "" {
				t.Fatalf("%s and %s", corrupt, name)
			}
			corrupt = name
		}
	}
	if corrupt == "" {
		t.Fatalf("no %s in %q", kind, names)
	}
	flip(t, fs, "db/"+corrupt, at)
	return corrupt
}

// flip inverts one byte of a file; a negative offset counts from the end.
func flip(t *testing.T, fs vfs.FS, path string, at int64) {
	t.Helper()
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	if at < 0 {
		info, err := f.Stat()
		if err != nil {
			t.Fatal(err)
		}
		at += info.Size()
	}
	b := make([]byte, 1)
	if _, err := f.ReadAt(b, at); err != nil {
		t.Fatal(err)
	}
	b[0] ^= 0xff
	if _, err := f.WriteAt(b, at); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		t.Fatal(err)
	}
}

func TestFormat_NewerDirectoryIsRefused(t *testing.T) {
	fs := vfs.NewMem()
	s := open(t, fs)
	if err := s.db.Set(metaKey(metaFormat), encodeNumber(newestFormat+1), pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(Options{Dir: "db", FS: fs}); !errors.Is(err, ErrFormat) {
		t.Errorf("got %v, want ErrFormat", err)
	}
}

// eventually waits until ok returns nil, or fails with its last error.
func eventually(t *testing.T, ok func() error) {
	t.Helper()
	late := time.After(testprocess.Timeout)
	for err := ok(); err != nil; err = ok() {
		select {
		case <-time.After(time.Millisecond):
		case <-late:
			t.Fatal(err)
		}
	}
}

// Entries committed while a flush runs are not covered by it. The log may be
// truncated up to the durable index.
func TestFlush_DurableIndexCoversOnlyFlushedEntries(t *testing.T) {
	began, goOn := make(chan struct{}), make(chan struct{})
	first := sync.OnceFunc(func() { close(began); <-goOn })
	slow := errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
			first()
		}
		return nil
	})
	fs := vfs.NewCrashableMem()
	s := open(t, errorfs.Wrap(fs, slow))
	put(t, s, 1, "a", "1")
	flushed := make(chan error, 1)
	go func() { flushed <- s.Flush() }()
	<-began
	put(t, s, 2, "b", "1")
	close(goOn)
	if err := <-flushed; err != nil {
		t.Fatal(err)
	}
	durable := s.DurableIndex()
	if left := open(t, fs.CrashClone(vfs.CrashCloneCfg{})).AppliedIndex(); durable != 1 || left != 1 {
		t.Errorf("durable index %d, after a crash the store is at %d: want 1", durable, left)
	}
}

func TestFormat_NewerRecordIsRefused(t *testing.T) {
	for name, key := range map[string][]byte{
		"a version of a key":    appendVersionedKey(nil, []byte("a"), encodeVersion(2, false)),
		"a line of the history": historyKey(revision{main: 2}),
		"a number":              metaKey(metaRevision),
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			s := open(t, fs)
			put(t, s, 1, "a", "1")
			value, err := s.db.Read(key)
			if err != nil || value == nil {
				t.Fatalf("%x: %x, %v", key, value, err)
			}
			value[0]++
			if err := errors.Join(s.db.Set(key, value, pebble.NoSync), s.Close()); err != nil {
				t.Fatal(err)
			}
			s, err = Open(Options{Dir: "db", FS: fs})
			if err != nil {
				return
			}
			defer s.Close()
			_, reading := s.Range(everything, ReadOptions{})
			_, _, following := s.Events(everything, 2, 2, 1000)
			if reading == nil && following == nil {
				t.Error("a record of a newer format was read")
			}
		})
	}
}

// An older program must see from the directory alone that it cannot read it.
// The format determines Pebble's format, whatever the library's version.
func TestFormat_IsStoredInANewDirectory(t *testing.T) {
	pebbles := map[int64]pebble.FormatMajorVersion{1: pebble.FormatValueSeparation}
	fs := vfs.NewMem()
	if err := open(t, fs).Close(); err != nil {
		t.Fatal(err)
	}
	s := open(t, fs)
	defer s.Close()
	ours, err := s.metaNumber(metaFormat, 0)
	if err != nil || ours != format {
		t.Errorf("format %d, %v: want %d", ours, err, format)
	}
	if got := s.db.FormatMajorVersion(); got != pebbles[ours] {
		t.Errorf("format %d has Pebble's format %d, want %d", ours, got, pebbles[ours])
	}
}
