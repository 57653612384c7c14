// SPDX-License-Identifier: Apache-2.0

// Package blockcache lets Pebble's block cache grow with the tables of keys, and with the
// records that clients read.
//
// Pebble caches every block that it reads, and cannot be told otherwise. So backups, hashes
// and the previous records of events would fill any size with blocks that nobody reads again.
// A [Sizer] therefore reserves most of the cache at the start, and releases it in steps.
//
// No result depends on it: without a Sizer the cache has its full size at once. Package engine
// reports the tables, and package kv the reads.
package blockcache

import (
	"math"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// Sizer controls the size of one cache. After Reserve, its methods may be called concurrently.
type Sizer struct {
	tables, read atomic.Int64 // the bytes that each has earned
	next         atomic.Int64 // their sum at which the next reservation is released

	mu       sync.Mutex // protects reserved, and is held to change next
	reserved []func()   // each releases blockCacheStep
}

const (
	// DefaultBytes is the default size of a cache, which need not be earned.
	DefaultBytes = 96 << 20

	blockCacheStep = 16 << 20
	// tableExpansion is about how much larger a table is in the cache than on the disk.
	tableExpansion = 4
	// dataBlockBytes is the least that a read brings into the cache.
	dataBlockBytes = 4 << 10
)

// Reserve takes the part of a cache that has to be earned. A quarter is left, because Pebble
// divides it among the cores, and each part must hold large blocks.
func (c *Sizer) Reserve(cache *pebble.Cache, size int64) {
	for range (size - max(DefaultBytes, size/4)) / blockCacheStep {
		c.reserved = append(c.reserved, cache.Reserve(blockCacheStep))
	}
	c.next.Store(blockCacheStep)
}

// SetTableBytes records the size of all tables on the disk.
func (c *Sizer) SetTableBytes(bytes int64) {
	c.tables.Store(tableExpansion * bytes)
	c.grow()
}

// NoteRead counts a read of records from Pebble. Once the cache has its full size, readers
// write nothing that they share.
func (c *Sizer) NoteRead(bytes int) {
	if c.next.Load() < math.MaxInt64 {
		c.read.Add(int64(max(bytes, dataBlockBytes)))
		c.grow()
	}
}

func (c *Sizer) grow() {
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
