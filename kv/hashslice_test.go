// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// currentSlice returns the slice at a cursor with the store's revisions.
func currentSlice(s *Store, from Cursor, horizon, cost int64) Slice {
	return Slice{From: from, Compacted: s.Compacted(), Revision: s.Revision(), Horizon: horizon, Cost: cost}
}

func hashSlice(t *testing.T, s *Store, slice Slice) (uint32, Cursor) {
	t.Helper()
	hash, next, err := s.HashSlice(slice)
	if err != nil {
		t.Fatal(err)
	}
	return hash, next
}

// changeAll applies the same random put or deletion to all stores.
func changeAll(t *testing.T, stores ...*Store) {
	t.Helper()
	key, remove := fmt.Append(nil, rand.IntN(20)), rand.IntN(3) == 0
	for _, s := range stores {
		b := s.NewBatch()
		txn := b.Begin()
		if remove {
			txn.Delete(Range{Key: key, End: append(key[:len(key):len(key)], 0xff)}, false)
		} else {
			txn.Put(key, key, 0)
		}
		txn.End()
		if err := b.Commit(s.AppliedIndex() + 1); err != nil {
			t.Fatal(err)
		}
		b.Close()
	}
}

// One store is compacted between the slices. The other keeps all versions, and is
// ahead.
func TestHashSlice_IgnoresCompactionsAndLaterWrites(t *testing.T) {
	compacted, whole := newStore(t), newStore(t)
	for range 40 {
		for range 30 {
			changeAll(t, compacted, whole)
		}
		horizon := compacted.Revision()
		for at := (Cursor{}); at.Stage != StageDone; {
			if rev := compacted.Revision() - rand.Int64N(10); rev > compacted.Compacted() && rand.IntN(4) == 0 {
				compact(t, compacted, compacted.AppliedIndex()+1, rev)
			}
			slice := currentSlice(compacted, at, horizon, rand.Int64N(20))
			want, wantNext := hashSlice(t, compacted, slice)
			changeAll(t, compacted, whole)
			got, next := hashSlice(t, whole, slice)
			if got != want || next != wantNext {
				t.Fatalf("%+v: hash %x up to %+v, want %x up to %+v", slice, got, next, want, wantNext)
			}
			at = next
		}
	}
}

func TestHashSlice_FindsEveryDifference(t *testing.T) {
	version := func(key string, main int64) []byte {
		return appendVersionedKey(nil, []byte(key), encodeVersion(main, false))
	}
	other := encodeVersionedValue(0, codec.Stored(NewRecord([]byte("b"), []byte("other"), 3, 3, 1, 0)))
	for name, corrupt := range map[string]func(*pebble.DB) error{
		"a value below the compact revision": func(db *pebble.DB) error { return db.Set(version("a", 2), other, pebble.NoSync) },
		"an old value":                       func(db *pebble.DB) error { return db.Set(version("b", 3), other, pebble.NoSync) },
		"a missing version":                  func(db *pebble.DB) error { return db.Delete(version("b", 4), pebble.NoSync) },
		"a missing last key":                 func(db *pebble.DB) error { return db.Delete(version("c", 6), pebble.NoSync) },
		"an extra key":                       func(db *pebble.DB) error { return db.Set(version("aa", 2), other, pebble.NoSync) },
		"a missing history entry":            func(db *pebble.DB) error { return db.Delete(historyKey(revision{main: 5}), pebble.NoSync) },
	} {
		t.Run(name, func(t *testing.T) {
			good, bad := newStore(t), newStore(t)
			for _, s := range []*Store{good, bad} {
				for i, key := range []string{"a", "b", "b", "b", "c"} {
					put(t, s, uint64(i+1), key, "value")
				}
				compact(t, s, 6, 3)
				<-s.newestCompaction.Load().done
			}
			if err := corrupt(bad.db.DB.DB); err != nil {
				t.Fatal(err)
			}
			for _, cost := range []int64{1, 2, 10, 1000} {
				if !slicesDiffer(t, good, bad, cost) || !slicesDiffer(t, bad, good, cost) {
					t.Errorf("slices of cost %d are equal", cost)
				}
			}
		})
	}
}

func slicesDiffer(t *testing.T, leader, follower *Store, cost int64) bool {
	t.Helper()
	for at := (Cursor{}); at.Stage != StageDone; {
		slice := currentSlice(leader, at, leader.Revision(), cost)
		want, next := hashSlice(t, leader, slice)
		if got, _ := hashSlice(t, follower, slice); got != want {
			return true
		}
		at = next
	}
	return false
}

// After every slice, the store is compacted and gets more keys than a slice of
// records covers.
func TestHashSlice_PassEndsUnderCompactionsAndAppends(t *testing.T) {
	const keys, recordsPerSlice = 100, 2
	s := newStore(t)
	add := func(n int) {
		for range n {
			put(t, s, s.AppliedIndex()+1, fmt.Sprintf("%06d", s.Revision()), "value")
		}
	}
	add(keys)
	horizon := s.Revision()
	for at, slices := (Cursor{}), 0; at.Stage != StageDone; slices++ {
		if slices > keys {
			t.Fatalf("the pass is at %+v after %d slices", at, slices)
		}
		_, at = hashSlice(t, s, currentSlice(s, at, horizon, recordsPerSlice*(1+recordCost)))
		add(2 * recordsPerSlice)
		compact(t, s, s.AppliedIndex()+1, s.Revision())
	}
}

func TestHashSlice_RefusesRevisionsThatTheStoreLacks(t *testing.T) {
	s := newStore(t)
	put(t, s, 1, "a", "1")
	put(t, s, 2, "a", "2")
	compact(t, s, 3, 3)
	for want, slice := range map[error]Slice{ErrCompacted: {Compacted: 2, Revision: 3}, ErrFuture: {Compacted: 3, Revision: 4}} {
		if _, _, err := s.HashSlice(slice); !errors.Is(err, want) {
			t.Errorf("%+v: %v, want %v", slice, err, want)
		}
	}
}

// Every version of the key that the compaction keeps is newer than the pass.
func TestHashSlice_FindsADifferenceInAKeyThatIsRewritten(t *testing.T) {
	good, bad := newStore(t), newStore(t)
	horizon := good.Revision()
	for s, value := range map[*Store]string{good: "right", bad: "wrong"} {
		for range 2 * sampledRevisions {
			put(t, s, s.AppliedIndex()+1, "hot", value)
		}
		compact(t, s, s.AppliedIndex()+1, s.Revision()-sampledRevisions)
	}
	slice := currentSlice(good, Cursor{Stage: StageKeys}, horizon, 1000)
	want, _ := hashSlice(t, good, slice)
	if got, _ := hashSlice(t, bad, slice); got == want {
		t.Error("the hashes are equal")
	}
}
