// SPDX-License-Identifier: Apache-2.0

package process

import "github.com/cleatd/cleat/daemon/api/budget"

// Caches are the sizes to which the store's caches may grow, in bytes. They are fixed while the store is open.
type Caches struct {
	Blocks   int64 // Pebble's block cache; a third memtable takes its space from it
	Memtable int64 // each of two
	Records  int64
	Events   int64
}

const (
	// minMemory is the least that the setting memory-bytes allows.
	minMemory = 128 << 20
	// retainedEvents is the factor by which the event cache grows while the watch hub is behind.
	retainedEvents = 4
	// countCacheBytes bounds the cache of the counts of ranges, which has no setting.
	countCacheBytes = 1 << 20
)

// CachesFor divides the caches' share of memory. Each cache stops at the size beyond which
// it gains little: the kernel's page cache holds the store's files anyway.
func CachesFor(memory int64) Caches {
	eighth := (share(memory) - countCacheBytes) / 8
	return Caches{
		Blocks:   min(3*eighth, 64<<20),
		Memtable: min(eighth, 24<<20), // smaller ones make Pebble rewrite blob files more often
		Records:  min(eighth, 64<<20),
		Events:   min(2*eighth/retainedEvents, 8<<20),
	}
}

// Bytes returns the most that all caches take together.
func (c Caches) Bytes() int64 {
	return c.Blocks + 2*c.Memtable + c.Records + retainedEvents*c.Events + countCacheBytes
}

// Excess returns by how much the caches exceed their share of another memory limit.
func (c Caches) Excess(memory int64) int64 { return max(c.Bytes()-share(memory), 0) }

// share treats a limit that is unknown or too low to work with like minMemory.
func share(memory int64) int64 { return budget.Caches(max(memory, minMemory)) }
