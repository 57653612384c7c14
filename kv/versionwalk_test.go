// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/kv/internal/cache"
)

// writeRevisions commits n transactions, a hundred in a batch.
func writeRevisions(t testing.TB, s *Store, n int, write func(txn *Txn, i int)) {
	t.Helper()
	for first := 0; first < n; first += 100 {
		b := s.NewBatch()
		for i := first; i < min(first+100, n); i++ {
			txn := b.Begin()
			write(txn, i)
			txn.End()
		}
		if err := b.Commit(s.AppliedIndex() + 1); err != nil {
			t.Fatal(err)
		}
		b.Close()
	}
}

func folder(name string) Range { return Range{Key: []byte(name + "/"), End: []byte(name + "0")} }

// onDiskAndCached runs a test on a store whose event cache is too small for any history, and on
// one whose cache keeps all of it.
func onDiskAndCached(t *testing.T, test func(t *testing.T, s *Store)) {
	for name, cacheBytes := range map[string]int{"on disk": 1, "cached": 64 << 20} {
		t.Run(name, func(t *testing.T) {
			s, err := Open(Options{Dir: "store", FS: vfs.NewMem(), EventCacheBytes: cacheBytes})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = s.Close() })
			b := s.NewBatch()
			b.Upgrade(newestFormat)
			if err := b.Commit(1); err != nil {
				t.Fatal(err)
			}
			b.Close()
			test(t, s)
		})
	}
}

func sameEvent(a, b Event) bool { return a.Delete == b.Delete && bytes.Equal(a.Record, b.Record) }

// A read of all keys skips nothing, so it is a plain scan.
func TestEvents_OfARangeMatchTheHistory(t *testing.T) {
	onDiskAndCached(t, func(t *testing.T, s *Store) {
		random := rand.New(rand.NewPCG(3, 3))
		writeRevisions(t, s, 1500, func(txn *Txn, i int) {
			for _, j := range random.Perm(20) { // so that the order within a revision is not that of the keys
				name := min(random.IntN(200), 9) // most changes are in the last folder
				key := fmt.Appendf(nil, "%d/%d/%d", name, j, random.IntN(1+name*name))
				if random.IntN(4) == 0 {
					txn.Delete(Range{Key: key}, false)
				} else {
					txn.Put(key, bytes.Repeat([]byte{byte(i)}, 1<<random.IntN(12)), 0)
				}
			}
		})
		b := s.NewBatch()
		done, err := b.Compact(100)
		if err = errors.Join(err, b.Commit(s.AppliedIndex()+1)); err != nil {
			t.Fatal(err)
		}
		b.Close()
		<-done
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
		last := s.Revision()
		history := readAll(t, s, everything, 100, last, 1<<20)
		for i := range 200 {
			if i%50 == 0 {
				s.chunks.Reset()
			}
			r, from := folder(fmt.Sprint(random.IntN(9))), max(100, random.Int64N(last))
			to := min(last, from+random.Int64N(2*last))
			want := slices.DeleteFunc(slices.Clone(history), func(e Event) bool {
				return !r.interval().Contains(e.Record.Key()) || e.Record.ModRevision() < from || e.Record.ModRevision() > to
			})
			if got := readAll(t, s, r, from, to, 1<<(8+random.IntN(12))); !slices.EqualFunc(got, want, sameEvent) {
				t.Fatalf("%s from %d to %d: got %d events, want %d", r.Key, from, to, len(got), len(want))
			}
		}
		if _, _, err := s.Events(folder("0"), 99, last, 1<<20); !errors.Is(err, ErrCompacted) {
			t.Errorf("before the compaction: %v", err)
		}
	})
}

func TestEvents_OfSmallRangesDoNotScanTheHistory(t *testing.T) {
	onDiskAndCached(t, func(t *testing.T, s *Store) {
		const folders, keys, revisions = 1000, 10, 20_000
		writeRevisions(t, s, revisions, func(txn *Txn, i int) {
			txn.Put(fmt.Appendf(nil, "%d/%d", i%folders, i/folders%keys), nil, 0)
		})
		for i := range folders {
			if got := readAll(t, s, folder(fmt.Sprint(i)), 1, s.Revision(), 1<<20); len(got) != revisions/folders {
				t.Fatalf("folder %d has %d events, want %d", i, len(got), revisions/folders)
			}
		}
		if steps := s.searchSteps.Load(); steps == 0 || steps > folders*cache.SkipStep/diskSkipsPerStep {
			t.Errorf("%d steps for %d folders of %d keys", steps, folders, keys)
		}
	})
}

func TestEvents_OfOneLargeRangeAreSearchedOnce(t *testing.T) {
	onDiskAndCached(t, func(t *testing.T, s *Store) {
		const keys, revisions, readers = 10_000, 20_000, 50
		writeRevisions(t, s, keys, func(txn *Txn, i int) { txn.Put(fmt.Appendf(nil, "large/%d", i), nil, 0) })
		writeRevisions(t, s, revisions, func(txn *Txn, i int) { txn.Put([]byte("other"), nil, 0) })
		for i := range int64(readers) { // each starts before all earlier ones
			from := s.Revision() + 1 - (i+1)*revisions/readers
			if got := readAll(t, s, folder("large"), from, s.Revision(), 1<<20); len(got) > 0 {
				t.Fatalf("%d events from %d, want none", len(got), from)
			}
		}
		if steps := s.searchSteps.Load(); steps == 0 || steps > revisions/diskSkipsPerStep {
			t.Errorf("%d steps for %d readers of %d revisions", steps, readers, revisions)
		}
	})
}

// The walk finds more changes than it may hold, and among them a large revision.
func TestEvents_OfARangeHaveALargeRevisionOnlyAtTheBeginning(t *testing.T) {
	onDiskAndCached(t, func(t *testing.T, s *Store) {
		const large = cache.LargeEvents + 1
		putMany := func(name string, n int) func(*Txn, int) {
			return func(txn *Txn, _ int) {
				for i := range n {
					txn.Put(fmt.Appendf(nil, "%s/%d", name, i), nil, 0)
				}
			}
		}
		writeRevisions(t, s, 1, putMany("watched", 1))
		writeRevisions(t, s, 80, putMany("other", 2000))
		writeRevisions(t, s, 1, putMany("watched", large))
		largeRevision := s.Revision()
		writeRevisions(t, s, 1, putMany("watched", 1))
		total := 0
		for from := int64(1); from <= s.Revision(); {
			events, next, err := s.Events(folder("watched"), from, s.Revision(), 1<<20)
			if err != nil || next <= from || from < largeRevision && next > largeRevision {
				t.Fatalf("from %d: next %d, %v; revision %d is large", from, next, err, largeRevision)
			}
			total, from = total+len(events), next
		}
		if total != large+2 {
			t.Errorf("%d events, want %d", total, large+2)
		}
	})
}

func TestVersionWalk_GivesUpAtALargeFirstRevision(t *testing.T) {
	s := newStore(t)
	writeRevisions(t, s, 1, func(txn *Txn, _ int) {
		for i := range cache.LargeEvents + 1 {
			txn.Put(fmt.Appendf(nil, "a/%d", i), nil, 0)
		}
	})
	w := versionWalk{source: s.source(), keys: folder("a"), from: 2, to: 9, maxBytes: 1 << 20}
	w.keepPace(maxWalkSteps)
	if err := w.close(); err != nil {
		t.Fatal(err)
	}
	if changes, next := w.result(); len(changes) > 0 || next != 2 {
		t.Errorf("%d changes before revision %d, want none before 2", len(changes), next)
	}
}
