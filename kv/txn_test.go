// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"testing"

	"github.com/cleatd/cleat/kv/internal/cache"
)

// The one event of a key that is changed twice does not tell whether the key
// existed before.
func TestTxn_RepeatedChangesKeepCountsRight(t *testing.T) {
	const keys = 2 * cache.MinCountedKeys
	for name, change := range map[string]func(*Txn){
		"put and delete a new key": func(txn *Txn) {
			txn.Put([]byte("k-new"), nil, 0)
			txn.Delete(Range{Key: []byte("k-new")}, false)
		},
		"delete and put an old key": func(txn *Txn) {
			txn.Delete(Range{Key: []byte("k-7")}, false)
			txn.Put([]byte("k-7"), nil, 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t)
			fill := func(txn *Txn) {
				for i := range keys {
					txn.Put(fmt.Appendf(nil, "k-%d", i), nil, 0)
				}
			}
			for i, write := range []func(*Txn){fill, change} {
				b := s.NewBatch()
				txn := b.Begin()
				txn.AllowRepeats()
				write(txn)
				txn.End()
				err := b.Commit(uint64(i + 1))
				b.Close()
				if err != nil {
					t.Fatal(err)
				}
				if got, err := s.Range(everything, ReadOptions{Limit: 1}); err != nil || got.Count != keys {
					t.Fatalf("after write %d: %d keys, want %d: %v", i, got.Count, keys, err)
				}
			}
		})
	}
}
