// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// A put finds the previous version in the memtable, in files or in both, and
// none for a new key.
func TestBatchReader_PutFindsThePreviousVersion(t *testing.T) {
	const keys = 400
	s := newStore(t)
	limitRecordCache(s) // too small for all keys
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
