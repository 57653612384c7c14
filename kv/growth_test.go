// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/test/support/unraced"
)

func TestGrowth_SizesMemoryByTheStore(t *testing.T) {
	unraced.Skip(t, "writes half a million keys")
	const memtable, blocks = 24 << 20, 64 << 20
	s, err := Open(Options{Dir: "db", FS: vfs.NewMem(), MemtableBytes: memtable, CacheBytes: blocks})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	keys := 0
	// grow puts keys until there are total, reads them all, and returns the memory that is used then.
	grow := func(total, valueBytes int) (memtableBytes, blockBytes int) {
		for keys < total {
			commit(t, s, func(txn *Txn) {
				for range 100 {
					txn.Put(leaseKey(keys), make([]byte, valueBytes), 0)
					keys++
				}
			})
		}
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
		if err := s.Visit(everything, 0, func(k Visited) error { _, err := k.Record(); return err }); err != nil {
			t.Fatal(err)
		}
		m := s.db.Metrics()
		return int(m.MemTable.Size), int(m.BlockCache.Size)
	}
	eventually(t, func() error { // the cache is resized in the background
		if memtableBytes, blockBytes := grow(20_000, 4<<10); memtableBytes > 8<<20 || blockBytes > 32<<20 {
			return fmt.Errorf("a small store has a memtable of %d bytes, and caches %d bytes of blocks", memtableBytes, blockBytes)
		}
		return nil
	})
	eventually(t, func() error {
		memtableBytes, blockBytes := grow(max(keys+50_000, 550_000), 1)
		if memtableBytes != memtable || blockBytes < blocks*3/4 {
			return fmt.Errorf("%d keys have a memtable of %d bytes, and cache %d bytes of blocks", keys, memtableBytes, blockBytes)
		}
		return nil
	})
}

// A member that has caught up may serve reads for a long time before it writes anything.
func TestGrowth_FollowsARestore(t *testing.T) {
	unraced.Skip(t, "writes 160,000 keys")
	from, to := newStore(t), newStore(t)
	for keys := 0; keys < 160_000; {
		commit(t, from, func(txn *Txn) {
			for range 1000 {
				txn.Put(leaseKey(keys), nil, 0)
				keys++
			}
		})
	}
	if err := to.Flush(); err != nil { // otherwise the restore flushes
		t.Fatal(err)
	}
	if err := restore(to, bytes.NewReader(checkpointOf(t, from))); err != nil {
		t.Fatal(err)
	}
	eventually(t, func() error {
		if size := to.db.Growth.Scale(100); size <= 100 {
			return fmt.Errorf("the caches have %d %% of their first size", size)
		}
		return nil
	})
}

func TestGrowth_EarlyFlushLeavesTheSizeWhole(t *testing.T) {
	s := newStore(t)
	value, random := make([]byte, 256<<10), rand.NewChaCha8([32]byte{})
	for i := 1; i <= 40; i++ {
		_, _ = random.Read(value) // it never fails
		commit(t, s, func(txn *Txn) { txn.Put(leaseKey(i), value, 0) })
		if total, _ := s.Size(); total < int64(i*len(value)) {
			t.Fatalf("%d values of %d bytes have the size %d", i, len(value), total)
		}
	}
}
