// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// A small store gains little from large caches and memtables, but its writes would fill them all
// the same. So they start small, and grow in proportion to the store up to their configured sizes.
const (
	// A store counts as small while it is within both of these limits. One version of a key takes two
	// or three Pebble entries.
	smallStoreEntries = 256 << 10
	smallStoreBytes   = 512 << 20

	firstBlockCache = 16 << 20
	firstMemtable   = 8 << 20

	// memtableOverhead is a little more than what an entry takes in a memtable beyond its size in a batch.
	memtableOverhead = 48
)

// Growth scales the caches and memtables with the size of the store.
type Growth struct {
	percent       atomic.Int64 // the size of the store, relative to the largest small one
	memtableBytes atomic.Int64 // the bytes committed since makeRoom last began a memtable

	// Only Open, and after it Tune, use these.
	cache     *pebble.Cache
	maxBlocks int64  // the size of the block cache of a large store
	withheld  int64  // the bytes of cache that are reserved, so that blocks cannot use them yet
	release   func() // releases that reservation
}

// Scale returns the present size of a cache that has the size first in a small store. The caller
// limits the result.
func (g *Growth) Scale(first int64) int64 { return first * max(g.percent.Load(), 100) / 100 }

// update takes the size of the store. A count that is not complete shrinks nothing.
func (g *Growth) update(entries, bytes uint64, complete bool) {
	percent := int64(max(100*entries/smallStoreEntries, 100*bytes/smallStoreBytes))
	if complete || percent > g.percent.Load() {
		g.percent.Store(percent)
	}
}

// resizeBlockCache gives the blocks their present room beside the memtables, which Pebble counts as
// part of its cache. Pebble cannot resize a cache, but it can keep a part of one unused.
func (g *Growth) resizeBlockCache(memtables int64) {
	blocks := min(g.Scale(firstBlockCache), g.maxBlocks)
	withheld := max(g.cache.MaxSize()-blocks-max(memtables, 2*g.memtable()), 0)
	if withheld == g.withheld {
		return
	}
	if g.release != nil {
		g.release()
	}
	g.withheld, g.release = withheld, g.cache.Reserve(int(withheld))
}

// memtable returns the present size of a memtable, without its limit.
func (g *Growth) memtable() int64 { return 1 << (bits.Len64(uint64(g.Scale(firstMemtable))) - 1) }

// makeRoom keeps the memtables of a small store small. Pebble doubles their size, up to the
// configured one, with each memtable that was at least half full. So makeRoom begins a flush
// before a batch would fill that half. If it is too late, the only cost is memory.
func (d *DB) makeRoom(b *pebble.Batch) error {
	memtable := d.Growth.memtable()
	if memtable >= int64(d.Options.MemTableSize) || d.Corruption.Salvaging { // nothing would compact the tables
		return nil
	}
	bytes := int64(b.Len()) + memtableOverhead*int64(b.Count())
	if used := d.Growth.memtableBytes.Add(bytes); used == bytes || used < memtable/2 {
		return nil
	}
	d.Growth.memtableBytes.Store(bytes)
	d.memtableFilled.Store(time.Now().UnixNano())
	d.requestedBytes.Store(d.committedBytes.Load())
	_, err := d.AsyncFlush()
	return err
}
