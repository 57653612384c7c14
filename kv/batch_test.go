// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// The applied index and the data are in one Pebble batch: an index that is
// ahead would lose a write, one that is behind would apply it twice. Some
// values fill a memtable and some are larger than one, so Pebble flushes
// between any two batches.
func TestBatch_BecomesDurableTogetherWithItsIndex(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s, err := Open(Options{Dir: "db", FS: fs, MemtableBytes: 256 << 10})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	left := uint64(0)
	for i := uint64(1); i <= 12; i++ {
		size := 100 << 10
		if i%4 == 0 {
			size = 200 << 10
		}
		put(t, s, i, fmt.Sprint(i), strings.Repeat("v", size))
		eventually(t, func() error {
			if n := s.db.Metrics().MemTable.Count; n > 1 {
				return fmt.Errorf("%d memtables, want all flushed but one", n)
			}
			return nil
		})
		crashed := open(t, fs.CrashClone(vfs.CrashCloneCfg{}))
		left = crashed.AppliedIndex()
		r, err := crashed.Range(everything, ReadOptions{CountOnly: true})
		if err != nil || uint64(r.Count) != left || uint64(crashed.Revision()) != left+1 {
			t.Errorf("a crash after entry %d leaves applied index %d with %d keys and revision %d, %v",
				i, left, r.Count, crashed.Revision(), err)
		}
		if err := crashed.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if left == 0 {
		t.Error("nothing was flushed, so the test is invalid")
	}
}

// A batch computed from incomplete data must not be committed.
func TestBatch_IsNotCommittedAfterAReadError(t *testing.T) {
	disk := vfs.NewMem()
	s := open(t, disk)
	put(t, s, 1, "a", strings.Repeat("a", 100<<10)) // larger than the block that Open reads
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	var diskFails atomic.Bool
	fs := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if diskFails.Load() && op.Kind == errorfs.OpFileReadAt {
			return errorfs.ErrInjected
		}
		return nil
	}))
	reported := make(chan error, 1) // Pebble's statistics may be the first to read
	s, err := Open(Options{Dir: "db", FS: fs, Fatal: func(err error) { reported <- err }})
	if err != nil {
		t.Fatal(err)
	}
	diskFails.Store(true)
	b := s.NewBatch()
	defer b.Close()
	txn := b.Begin()
	txn.Put([]byte("a"), []byte("2"), 0) // the new version number depends on the previous record
	txn.End()
	if err := b.Commit(2); !errors.Is(err, ErrFailed) {
		t.Fatalf("commit: %v, want ErrFailed", err)
	}
	if err := <-reported; !errors.Is(err, errorfs.ErrInjected) {
		t.Errorf("Fatal got %v, want the cause", err)
	}
	if s.AppliedIndex() != 1 || s.Revision() != 2 {
		t.Errorf("applied index %d, revision %d: want 1 and 2", s.AppliedIndex(), s.Revision())
	}
}

// Pebble's Get reports an unreadable value only when it is closed.
func TestSideTable_UnreadableValueIsAnError(t *testing.T) {
	for name, get := range map[string]func(*Store) ([]byte, error){
		"store": func(s *Store) ([]byte, error) { return s.Get('x', []byte("key")) },
		"batch": func(s *Store) ([]byte, error) {
			b := s.NewBatch()
			defer b.Close()
			return b.Get('x', []byte("key"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			reported := make(chan error, 1)
			start := func() *Store {
				s, err := Open(Options{Dir: "db", FS: fs, Fatal: func(err error) { reported <- err }})
				if err != nil {
					t.Fatal(err)
				}
				return s
			}
			s := start()
			b := s.NewBatch()
			value := make([]byte, 1000)
			_, _ = rand.NewChaCha8([32]byte{}).Read(value) // never fails; random, because compressed data would fit into the file's first block
			b.Set('x', []byte("key"), value)
			if err := b.Commit(1); err != nil {
				t.Fatal(err)
			}
			b.Close()
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			corruptionOnly(t, fs, ".blob", 100)
			s = start()
			defer s.Close()
			if v, err := get(s); !errors.Is(err, ErrFailed) {
				t.Errorf("read %d bytes, %v; want ErrFailed", len(v), err)
			}
			select {
			case <-reported:
			default:
				t.Error("Fatal was not called")
			}
		})
	}
}

func TestBatch_CloseDiscardsIt(t *testing.T) {
	s := newStore(t)
	put(t, s, 1, "a", "1")
	b := s.NewBatch()
	b.Begin().Put([]byte("a"), []byte("2"), 0)
	b.Set('x', []byte("k"), []byte("v"))
	b.Close()
	b = s.NewBatch()
	defer b.Close()
	if r, found := b.Begin().Latest([]byte("a")); !found || string(r.Value()) != "1" {
		t.Errorf("the next batch reads %q", r)
	}
	if v, err := b.Get('x', []byte("k")); v != nil || err != nil {
		t.Errorf("the side table has %q %v", v, err)
	}
}

func TestSideTable_ScanSeesOnlyItsOwnKeys(t *testing.T) {
	s := newStore(t)
	b := s.NewBatch()
	for _, k := range []string{"", "a", "a\x00b", "ab", "b", "\xff", "\xff\xff"} {
		b.Set('x', []byte(k), []byte("v"+k))
		b.Set('y', []byte(k), nil)
	}
	b.Delete('x', []byte("b"))
	if err := b.Commit(1); err != nil {
		t.Fatal(err)
	}
	b.Close()
	for prefix, want := range map[string]string{"": `["" "a" "a\x00b" "ab" "\xff" "\xff\xff"]`, "a": `["a" "a\x00b" "ab"]`, "\xff": `["\xff" "\xff\xff"]`, "c": "[]"} {
		keys := []string{}
		if err := s.Scan('x', []byte(prefix), func(k, v []byte) error {
			if string(v) != "v"+string(k) {
				t.Errorf("%q has %q", k, v)
			}
			keys = append(keys, string(k))
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintf("%q", keys); got != want {
			t.Errorf("prefix %q: %s, want %s", prefix, got, want)
		}
	}
}

// A member counts as hung when the steps stop.
func TestBatchSteps_RiseWithinABatchAndNotWithReads(t *testing.T) {
	s := newStore(t)
	const keys = 100
	for i := range keys {
		put(t, s, uint64(i+1), fmt.Sprintf("k%03d", i), "v")
	}
	b := s.NewBatch()
	defer b.Close()
	before := s.BatchSteps()
	if _, err := s.Range(everything, ReadOptions{}); err != nil {
		t.Fatal(err)
	}
	if read := s.BatchSteps(); read != before {
		t.Errorf("%d steps by a reader", read-before)
	}
	txn := b.Begin()
	txn.Delete(everything, false)
	txn.End()
	if steps := s.BatchSteps() - before; steps < 2*keys { // each is read and written
		t.Errorf("%d steps to delete %d keys", steps, keys)
	}
}

func TestBatchSteps_StopWhenALargeCommitHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(Store)
		defer countCommit(&s.batchSteps, 1_000_000)()
		time.Sleep(time.Second)
		if s.BatchSteps() == 0 {
			t.Error("no step in the first second")
		}
		time.Sleep(time.Minute)
		hung := s.BatchSteps()
		time.Sleep(time.Minute)
		if now := s.BatchSteps(); now != hung {
			t.Errorf("%d steps after the time for a million entries", now-hung)
		}
	})
}
