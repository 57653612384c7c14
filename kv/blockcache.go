// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"math"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// blockCache lets Pebble's cache grow with the tables of keys, and with the records that
// clients read. Pebble caches every block that it reads, and cannot be told otherwise. So
// backups, hashes and the previous records of events would fill any size with blocks that
// nobody reads again.
type blockCache struct {
	tables, read atomic.Int64 // the bytes that each has earned
	next         atomic.Int64 // their sum at which the next reservation is released

	mu       sync.Mutex // protects reserved, and is held to change next
	reserved []func()   // each releases blockCacheStep
}

const (
	blockCacheStep = 16 << 20
	// tableExpansion is about how much larger a table is in the cache than on the disk.
	tableExpansion = 4
	// dataBlockBytes is the least that a read brings into the cache.
	dataBlockBytes = 4 << 10
)

// reserve takes the part of a cache that has to be earned. A quarter is left, because Pebble
// divides it among the cores, and each part must hold large blocks.
func (c *blockCache) reserve(cache *pebble.Cache, size int64) {
	for range (size - max(defaultCacheBytes, size/4)) / blockCacheStep {
		c.reserved = append(c.reserved, cache.Reserve(blockCacheStep))
	}
	c.next.Store(blockCacheStep)
}

// update is called after files were added or removed.
func (c *blockCache) update(db *pebble.DB) {
	c.tables.Store(tableExpansion * db.Metrics().Total().TablesSize)
	c.grow()
}

// noteRead counts a read of records from Pebble. Once the cache has its full size, readers
// write nothing that they share.
func (c *blockCache) noteRead(bytes int) {
	if c.next.Load() < math.MaxInt64 {
		c.read.Add(int64(max(bytes, dataBlockBytes)))
		c.grow()
	}
}

func (c *blockCache) grow() {
	earned := c.tables.Load() + c.read.Load()
	if earned < c.next.Load() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for ; len(c.reserved) > 0 && earned >= c.next.Load(); c.reserved = c.reserved[1:] {
		c.reserved[0]()
		c.next.Add(blockCacheStep)
	}
	if len(c.reserved) == 0 {
		c.next.Store(math.MaxInt64)
	}
}
