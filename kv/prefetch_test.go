// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func numberedKeys(n int) (keys [][]byte) {
	for i := range n {
		keys = append(keys, leaseKey(i))
	}
	return keys
}

// randomBatch writes some of the keys and returns what it has read. It calls between
// before each transaction, and discards some batches.
func randomBatch(t *testing.T, s *Store, keys [][]byte, seed uint64, between func()) (read []byte) {
	t.Helper()
	random := rand.New(rand.NewPCG(seed, 1))
	b := s.NewBatch()
	defer b.Close()
	for range 1 + random.IntN(20) {
		between()
		txn, key := b.Begin(), keys[random.IntN(len(keys))]
		head, found := txn.LatestHead(key)
		read = fmt.Appendln(read, found, head.CreateRevision(), head.ModRevision(), head.Version(), head.Lease())
		switch n := random.IntN(100); {
		case n < 2:
			read = fmt.Appendln(read, txn.DeleteKeys(Range{Key: key, End: keys[random.IntN(len(keys))]}, func([]byte, int64) {}))
		case n < 20:
			read = fmt.Appendln(read, len(txn.Delete(Range{Key: key}, false)))
		case n < 30:
			record, _ := txn.Latest(key)
			read = append(read, record...)
		default:
			txn.Put(key, bytes.Repeat([]byte{byte(n)}, random.IntN(400)), random.Int64N(3))
		}
		txn.End()
	}
	if random.IntN(10) == 0 {
		return read
	}
	if err := b.Commit(s.AppliedIndex() + 1); err != nil {
		t.Fatal(err)
	}
	return read
}

// One store prefetches random keys at random moments, and the other never.
func TestPrefetch_ChangesNoResult(t *testing.T) {
	plain, hinted, keys := newStore(t), newStore(t), numberedKeys(80)
	hinted.largeDeleteBytes = 1000
	random := rand.New(rand.NewPCG(1, 2))
	hint := func() {
		if random.IntN(40) > 0 {
			return
		}
		if random.IntN(2) == 0 {
			hinted.recordCache.Reset()
		}
		var some [][]byte
		for range random.IntN(2 * len(keys)) {
			some = append(some, keys[random.IntN(len(keys))])
		}
		hinted.Prefetch(some)
	}
	for seed := range uint64(400) {
		if got, want := randomBatch(t, hinted, keys, seed, hint), randomBatch(t, plain, keys, seed, func() {}); !bytes.Equal(got, want) {
			t.Fatalf("batch %d has read\n%q, want\n%q", seed, got, want)
		}
		if seed%50 == 0 {
			if err := hinted.Flush(); err != nil {
				t.Fatal(err)
			}
		}
	}
	got, err := hinted.HashKV(0)
	want, wantErr := plain.HashKV(0)
	if err := errors.Join(err, wantErr); err != nil || got != want {
		t.Errorf("hash %v, want %v (%v)", got, want, err)
	}
}

func TestPrefetch_SavesTheLookupsOfSeveralBatches(t *testing.T) {
	s, keys := newStore(t), numberedKeys(100)
	putNumbered(t, s, 50)
	commit(t, s, func(txn *Txn) { txn.Put(keys[0], nil, 0) }) // now it is cached
	s.Prefetch(keys)
	for i, key := range keys {
		commit(t, s, func(txn *Txn) {
			if previous := txn.Put(key, nil, 0); (previous != nil) != (i < 50) {
				t.Errorf("key %d replaces %q", i, previous)
			}
			if s.batchReader.iter.Iterator != nil {
				t.Errorf("the batch has read key %d from Pebble", i)
			}
		})
	}
}

func TestPrefetch_KeepsNothingLarge(t *testing.T) {
	s, keys := newStore(t), append(numberedKeys(100), make([]byte, maxPrefetchKey+1))
	for i, key := range keys {
		put(t, s, uint64(i+1), string(key), string(make([]byte, 4000)))
	}
	put(t, s, 200, string(keys[0]), string(make([]byte, maxPrefetchRecord)))
	s.recordCache.Reset()
	if _, err := s.Range(Range{Key: keys[1]}, ReadOptions{}); err != nil { // caches its value
		t.Fatal(err)
	}
	s.Prefetch(keys)
	if got := len(s.batchReader.prefetched); got != len(keys)-3 {
		t.Errorf("%d of %d keys are prefetched, want all but three", got, len(keys))
	}
	for key, head := range s.batchReader.prefetched {
		if cap(head) > maxPrefetchKey {
			t.Errorf("%s holds %d bytes", key, cap(head))
		}
	}
	s.Prefetch(nil)
	if s.batchReader.prefetched != nil {
		t.Error("the keys were not released")
	}
}

func TestPrefetch_LeavesACorruptBlockToTheBatch(t *testing.T) {
	var keys [][]byte
	for i := range 100 {
		keys = append(keys, fmt.Appendf(nil, "key%04d", i))
	}
	for _, kind := range []string{".sst", ".blob"} {
		fs := storedFiles(t)
		corruptionOnly(t, fs, kind, 100)
		checkPrefetchOfCorruptKeys(t, fs, keys)
	}
}

func checkPrefetchOfCorruptKeys(t *testing.T, fs vfs.FS, keys [][]byte) {
	t.Helper()
	s, err := Open(Options{Dir: "db", FS: fs})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	s.Prefetch(keys)
	if !errors.Is(s.Corruption(), ErrCorruptFile) || s.db.Err() != nil {
		t.Fatalf("the prefetch has found %v, and the store's failure is %v", s.Corruption(), s.db.Err())
	}
	b := s.NewBatch()
	defer b.Close()
	txn := b.Begin()
	txn.Put(keys[0], nil, 0)
	txn.End()
	if err := b.Commit(s.AppliedIndex() + 1); !errors.Is(err, ErrFailed) {
		t.Errorf("the put of a corrupt key has returned %v", err)
	}
}
