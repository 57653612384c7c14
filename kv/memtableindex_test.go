// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// A put finds the previous version in the memtable, in files or in both, and
// none for a new key.
func TestMemtableIndex_PutFindsThePreviousVersion(t *testing.T) {
	const keys = 400
	s := newStore(t)
	s.recordCache.limit = recordCacheOverhead // so small that it forgets everything
	versions := make([]int64, keys)
	for index := range uint64(3000) {
		b := s.NewBatch()
		for range 1 + rand.IntN(3) {
			i := rand.IntN(keys)
			key := fmt.Append(nil, "key", i)
			txn := b.Begin()
			if rand.IntN(4) == 0 {
				txn.Delete(Range{Key: key}, false)
				versions[i] = 0
			} else {
				if got := txn.Put(key, nil, 0).Version(); got != versions[i] {
					t.Fatalf("entry %d: key %d was of version %d, want %d", index+1, i, got, versions[i])
				}
				versions[i]++
			}
			txn.End()
		}
		if err := b.Commit(index + 1); err != nil {
			t.Fatal(err)
		}
		b.Close()
		if rand.IntN(20) == 0 {
			if err := s.db.Flush(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// The index drops flushed keys and has few false positives.
func TestMemtableIndex_DropsFlushedKeys(t *testing.T) {
	u := newMemtableIndex()
	batch := func(from, n int) map[string]pendingVersions {
		keys := make(map[string]pendingVersions, n)
		for i := range n {
			keys[fmt.Sprint("key", from+i)] = pendingVersions{}
		}
		return keys
	}
	u.add(batch(0, partKeys), 5)
	u.add(batch(partKeys, 10), 6)
	mistaken := 0
	for i := range partKeys {
		if !u.mayContain(fmt.Append(nil, "key", i)) {
			t.Fatalf("key %d is not in the index", i)
		}
		if u.mayContain(fmt.Append(nil, "other", i)) {
			mistaken++
		}
	}
	if mistaken > partKeys/100 {
		t.Errorf("%d of %d other keys are false positives", mistaken, partKeys)
	}
	if u.dropFlushed(5); len(u.parts) != 1 || !u.mayContain([]byte(fmt.Sprint("key", partKeys))) {
		t.Errorf("after the flush of entry 5 there are %d parts, want the one of entry 6", len(u.parts))
	}
	if u.dropFlushed(6); len(u.parts) != 0 {
		t.Errorf("%d parts are left when all is flushed", len(u.parts))
	}
}

// The record cache serves every look-up of these puts, so none reads the index.
func TestMemtableIndex_ShrinksWithoutLookUps(t *testing.T) {
	s := newStore(t)
	for index := range uint64(3) {
		put(t, s, index+1, "key", "value")
	}
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	eventually(t, func() error {
		s.batchReader.mu.Lock()
		defer s.batchReader.mu.Unlock()
		if parts := len(s.batchReader.memtable.parts); parts > 0 {
			return fmt.Errorf("%d parts are left when all is flushed", parts)
		}
		return nil
	})
}
