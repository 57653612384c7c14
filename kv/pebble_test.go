// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Look-ups return the same with and without the Bloom filters.
func TestBloomFilters_AreUsedIfTheCacheCanHoldThem(t *testing.T) {
	const keys = 2000 // 5000 bytes of filters, including those of the history
	for cache, fit := range map[int64]bool{4 * 6000: true, 4 * 4000: false} {
		fs := vfs.NewMem()
		s, err := Open(Options{Dir: "kv", FS: fs, CacheBytes: cache})
		if err != nil {
			t.Fatal(err)
		}
		b := s.NewBatch()
		txn := b.Begin()
		for i := range keys {
			txn.Put(fmt.Appendf(nil, "k%04d", i), []byte("v"), 0)
		}
		txn.End()
		if err := b.Commit(1); err != nil {
			t.Fatal(err)
		}
		b.Close()
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
		if err := s.db.Compact(t.Context(), []byte{spaceKeys, 0}, []byte{spaceKeys + 1, 0}, false); err != nil {
			t.Fatal(err)
		}
		looked := func() error {
			if got := s.db.Filters.Useful(); got != fit {
				return fmt.Errorf("with a cache of %d bytes they fit: %v, want %v", cache, got, fit)
			}
			return nil
		}
		eventually(t, looked)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s, err = Open(Options{Dir: "kv", FS: fs, CacheBytes: cache})
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, looked) // without any write
		put(t, s, 2, "k0007", "w")
		for key, version := range map[string]int64{"k0007": 2, "k0008": 1, "none": 0} {
			r, err := s.Range(Range{Key: []byte(key)}, ReadOptions{})
			if err != nil {
				t.Fatal(err)
			}
			if got := append(r.Records, nil)[0].Version(); got != version {
				t.Errorf("%s is at version %d, want %d", key, got, version)
			}
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
