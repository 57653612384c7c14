// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/kv/internal/blockcache"
)

func TestBlockCache_GrowsOnlyWithWhatClientsRead(t *testing.T) {
	const keys, size, memtable = 1100, 128 << 10, 1 << 20 // more than blockcache.DefaultBytes
	s, err := Open(Options{Dir: "db", FS: vfs.NewMem(), CacheBytes: 2 * blockcache.DefaultBytes, MemtableBytes: memtable})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for i := range keys {
		commit(t, s, func(txn *Txn) { txn.Put(fmt.Appendf(nil, "%04d", i), make([]byte, size), 0) })
	}
	if _, err := s.HashKV(0); err != nil {
		t.Fatal(err)
	}
	if got := s.db.Metrics().BlockCache.Size; got > blockcache.DefaultBytes+memtable {
		t.Errorf("a hash has filled the cache with %d bytes", got)
	}
	if err := s.Stream(everything, ReadOptions{}, func(Result) error { return nil }); err != nil {
		t.Fatal(err)
	}
	if got := s.db.Metrics().BlockCache.Size; got <= blockcache.DefaultBytes+memtable {
		t.Errorf("the cache has only %d bytes after a list", got)
	}
}
