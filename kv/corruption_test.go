// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/cleatd/cleat/kv/internal/engine"
	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/support/unraced"
)

const storedKeys = 2000

// storedFiles returns a closed store with one table and one blob file.
func storedFiles(t *testing.T) *vfs.MemFS {
	t.Helper()
	fs := vfs.NewCrashableMem()
	s := open(t, fs)
	for i := range uint64(storedKeys) {
		put(t, s, i+1, fmt.Sprintf("key%04d", i), strings.Repeat(fmt.Sprint(i), 20))
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return fs
}

func readEverything(s *Store) error {
	_, err := s.Range(everything, ReadOptions{})
	return err
}

func TestCorruption_IsRecordedBeforeItIsReported(t *testing.T) {
	for _, kind := range []string{".sst", ".blob"} {
		t.Run(kind, func(t *testing.T) { checkRecorded(t, kind) })
	}
}

// backgroundReaders read all tables, and those with records also all blob files.
var backgroundReaders = map[string]struct {
	records bool
	read    func(*Store) error
}{
	"a comparison": {true, func(s *Store) error {
		_, _, err := s.HashSlice(Slice{From: Cursor{Stage: StageKeys}, Revision: s.Revision(), Horizon: s.Revision(), Cost: 1 << 30})
		return err
	}},
	"a hash": {true, func(s *Store) error {
		_, err := s.HashKV(0)
		return err
	}},
	"a backup": {true, func(s *Store) error {
		v, err := s.BackgroundView()
		if err != nil {
			return err
		}
		return errors.Join(v.Changes(func(Change) error { return nil }), v.Close())
	}},
	"a checkpoint": {true, func(s *Store) error {
		c, err := s.Checkpoint()
		if err != nil {
			return err
		}
		_, err = c.WriteTo(io.Discard)
		return errors.Join(err, c.Close())
	}},
	"a Pebble compaction": {false, func(s *Store) error {
		if err := s.db.DeleteRange([]byte{spaceKeys, 0}, []byte{spaceKeys, 1, 0}, pebble.NoSync); err != nil {
			return err
		}
		return s.db.Compact(context.Background(), []byte{0, 0}, []byte{0xff, 0}, false)
	}},
}

func TestCorruption_InABackgroundReadLeavesTheStoreUsable(t *testing.T) {
	for name, reader := range backgroundReaders {
		for _, kind := range []string{".sst", ".blob"} {
			if kind == ".blob" && !reader.records {
				continue
			}
			t.Run(name+" of "+kind, func(t *testing.T) {
				fs := storedFiles(t)
				file := corruptionOnly(t, fs, kind, 100)
				s := open(t, fs)
				if reader.read(s) == nil {
					t.Fatal("the corruption was not found")
				}
				checkFinding(t, s, fs, file)
			})
		}
	}
}

// checkFinding requires that a store names its corrupt file, accepts a write, and opens again.
func checkFinding(t *testing.T, s *Store, fs vfs.FS, file string) {
	t.Helper()
	testprocess.Eventually(t, "the finding", func() error {
		if err := s.Corruption(); !errors.Is(err, ErrCorruptFile) || !strings.Contains(err.Error(), file) {
			return fmt.Errorf("it is %v, want %s", err, file)
		}
		return nil
	})
	put(t, s, s.AppliedIndex()+1, "later", "value")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := open(t, fs).Close(); err != nil {
		t.Error(err)
	}
}

func TestCorruption_AbandonsAHistoryCompaction(t *testing.T) {
	fs := storedFiles(t)
	s := open(t, fs)
	put(t, s, storedKeys+1, "key0000", "again") // its previous version is in the first block
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	names, err := fs.List("db")
	if err != nil {
		t.Fatal(err)
	}
	file := slices.Min(slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, ".sst") }))
	flip(t, fs, "db/"+file, 100)
	s = open(t, fs)
	b := s.NewBatch()
	done, err := b.Compact(s.Revision())
	if err := errors.Join(err, b.Commit(storedKeys+2)); err != nil {
		t.Fatal(err)
	}
	b.Close()
	<-done
	checkFinding(t, s, fs, file)
}

func TestCorruption_StopsTheStoreBeforePebbleBlocksWrites(t *testing.T) {
	unraced.Skip(t, "hundreds of sequential flushes")
	fs := storedFiles(t)
	file := corruptionOnly(t, fs, ".sst", 100)
	fatal := make(chan error, 1)
	s, err := Open(Options{Dir: "db", FS: fs, Fatal: func(err error) { fatal <- err }})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if _, err := s.HashKV(0); !errors.Is(err, ErrUnreadable) {
		t.Fatalf("the hash: %v", err)
	}
	for s.db.Err() == nil && s.db.Throttle.Sublevels.Load() <= engine.MaxCorruptSublevels { // as reclaimSpace does
		first, last := []byte{spaceKeys, 0}, []byte{spaceHistory + 1, 0}
		if err := errors.Join(s.db.Delete(first, pebble.NoSync), s.db.Delete(last, pebble.NoSync), s.db.Flush()); err != nil {
			t.Fatal(err)
		}
	}
	testprocess.Eventually(t, "the failure", func() error {
		if s.db.Err() == nil {
			return errors.New("the store still runs")
		}
		return nil
	})
	if err := <-fatal; !errors.Is(err, ErrCorruptFile) || !strings.Contains(err.Error(), file) {
		t.Errorf("Fatal got %v, want that %s is corrupt", err, file)
	}
}

func TestBackgroundRead_SurvivesAnIOError(t *testing.T) {
	var broken atomic.Bool
	s := open(t, errorfs.Wrap(storedFiles(t), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if broken.Load() && op.Kind == errorfs.OpFileReadAt && isBlob(op.Path) {
			return syscall.EIO
		}
		return nil
	})))
	defer s.Close()
	compare := backgroundReaders["a comparison"].read
	broken.Store(true)
	if err := compare(s); !errors.Is(err, ErrUnreadable) || s.Corruption() != nil || s.FailedReads() == 0 {
		t.Errorf("error %v, finding %v, %d failed reads", err, s.Corruption(), s.FailedReads())
	}
	broken.Store(false)
	if err := compare(s); err != nil {
		t.Error(err)
	}
}

// checkRecorded cuts the power when Fatal is called.
func checkRecorded(t *testing.T, kind string) {
	fs := storedFiles(t)
	file := corruptionOnly(t, fs, kind, 100)
	crashed := make(chan vfs.FS, 1)
	s, err := Open(Options{Dir: "db", FS: fs, Fatal: func(err error) {
		if !errors.Is(err, ErrCorruptFile) || !errors.Is(err, ErrDamaged) {
			t.Errorf("Fatal got %v", err)
		}
		crashed <- fs.CrashClone(vfs.CrashCloneCfg{})
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := readEverything(s); !errors.Is(err, ErrCorruptFile) && !pebble.IsCorruptionError(err) {
		t.Fatalf("the corruption was not found: %v", err)
	}
	if _, err := Open(Options{Dir: "db", FS: <-crashed}); !errors.Is(err, ErrCorruptFile) || !strings.Contains(err.Error(), file) {
		t.Errorf("the next open: %v, want that %s is corrupt", err, file)
	}
}

func TestCorruption_IsNotAnIOError(t *testing.T) {
	for _, kind := range []string{".sst", ".blob"} {
		fs := storedFiles(t)
		var broken atomic.Bool
		s, err := Open(Options{Dir: "db", FS: errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if broken.Load() && op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, kind) {
				return syscall.EIO
			}
			return nil
		}))})
		if err != nil {
			t.Fatal(err)
		}
		broken.Store(true)
		if err := readEverything(s); !errors.Is(err, syscall.EIO) || errors.Is(err, ErrDamaged) {
			t.Errorf("read of %s: %v", kind, err)
		}
		_ = s.Close() // it has failed
		s = open(t, fs)
		if err := errors.Join(readEverything(s), s.Close()); err != nil {
			t.Error(err)
		}
	}
}

func TestSalvage_ReadsAroundACorruptBlock(t *testing.T) {
	unraced.Skip(t, "a long sequential sweep")
	for _, kind := range []string{".sst", ".blob"} {
		fs := storedFiles(t)
		corruptionOnly(t, fs, kind, 100)
		s, err := Open(Options{Dir: "db", FS: fs})
		if err != nil || readEverything(s) == nil {
			t.Fatalf("open: %v, or the corruption was not found", err)
		}
		_ = s.Close() // it has failed
		if err := fs.Rename("db/"+CorruptFile, "db/"+SalvageFile); err != nil {
			t.Fatal(err)
		}
		s = open(t, fs)
		lost := 0
		for i := range storedKeys {
			r, err := s.Range(Range{Key: fmt.Appendf(nil, "key%04d", i)}, ReadOptions{})
			if err != nil {
				lost++
				if text := err.Error(); !strings.Contains(text, kind) || strings.Contains(text, "\n") || strings.Contains(text, "carrier") {
					t.Fatalf("%s: got %q; want one line with the file and the cause", kind, text)
				}
			} else if len(r.Records) != 1 {
				t.Fatalf("%s: key %d is missing without an error", kind, i)
			}
		}
		if err := s.Close(); err != nil || lost == 0 || lost > storedKeys/2 {
			t.Errorf("%s: %d keys cannot be read; close: %v", kind, lost, err)
		}
	}
}

func TestSalvage_DoesNotSpinOnACorruptFooter(t *testing.T) {
	fs := storedFiles(t)
	s := open(t, fs)
	err := errors.Join(s.db.Set([]byte{0xff, 0}, nil, pebble.NoSync), s.db.Flush()) // a table that Open does not read
	levels, listErr := s.db.SSTables()
	if err := errors.Join(err, listErr, s.Close(), writeFile(fs, "db/"+CorruptFile, ""), fs.Rename("db/"+CorruptFile, "db/"+SalvageFile)); err != nil {
		t.Fatal(err)
	}
	table := fmt.Sprint(levels[0][len(levels[0])-1].FileNum, ".sst")
	flip(t, fs, "db/"+table, -1)
	const attempts = 10
	var opened atomic.Int64
	retried, began := make(chan struct{}), time.Now()
	s = open(t, errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpOpen && strings.HasSuffix(op.Path, table) && opened.Add(1) == attempts {
			close(retried)
		}
		return nil
	})))
	defer s.Close()
	<-retried
	if took := time.Since(began); took < 2*engine.BackgroundBackoff {
		t.Errorf("%d attempts in %v", attempts, took)
	}
}

func TestSalvage_DeletesNoHistory(t *testing.T) {
	fs := storedFiles(t)
	corruptionOnly(t, fs, ".sst", 100)
	if err := errors.Join(writeFile(fs, "db/"+CorruptFile, ""), fs.Rename("db/"+CorruptFile, "db/"+SalvageFile)); err != nil {
		t.Fatal(err)
	}
	s := open(t, fs)
	defer s.Close()
	b := s.NewBatch()
	defer b.Close()
	done, err := b.Compact(s.Revision())
	if err := errors.Join(err, b.Commit(storedKeys+1)); err != nil {
		t.Fatal(err)
	}
	left := s.compactor.stop()
	select {
	case <-done:
		t.Error("the history was deleted")
	default:
	}
	if len(left) > 0 || s.Compacted() != s.Revision() {
		t.Errorf("%d compactions were started; compacted up to %d of %d", len(left), s.Compacted(), s.Revision())
	}
}

// An older version ignores the note, and may install a checkpoint.
func TestCorruption_IsForgottenWithItsFile(t *testing.T) {
	fs := storedFiles(t)
	if err := writeFile(fs, "db/"+CorruptFile, "999999.sst\nchecksum mismatch\n"); err != nil {
		t.Fatal(err)
	}
	if err := open(t, fs).Close(); err != nil {
		t.Error(err)
	}
	if _, err := fs.Stat("db/" + CorruptFile); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the note is still there: %v", err)
	}
}

func TestOpen_RefusesAStoreThatLacksAFile(t *testing.T) {
	for _, kind := range []string{".sst", ".blob"} {
		fs := storedFiles(t)
		file := corruptionOnly(t, fs, kind, 100)
		if err := fs.Remove("db/" + file); err != nil {
			t.Fatal(err)
		}
		_, err := Open(Options{Dir: "db", FS: fs})
		if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), strings.TrimSuffix(file, ".sst")) {
			t.Errorf("without %s: %v", file, err)
		}
	}
}

func TestCorruption_IncludesABlobFileThatDisappears(t *testing.T) {
	fs := storedFiles(t)
	file := corruptionOnly(t, fs, ".blob", 100)
	s, err := Open(Options{Dir: "db", FS: fs})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := fs.Remove("db/" + file); err != nil {
		t.Fatal(err)
	}
	if err := readEverything(s); !errors.Is(err, ErrCorruptFile) || !strings.Contains(err.Error(), file) {
		t.Errorf("without %s: %v", file, err)
	}
}
