// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// BloomFilters decides whether look-ups use the Bloom filters of L6, which
// holds nearly all keys. With them, looking up a new key reads no data block.
// But a file's filter is a single block: if the cache cannot hold all filters,
// most look-ups would read one from disk, which costs ten times what it saves.
// Beyond about thirteen million small keys, the first write to a key thus takes longer.
type BloomFilters struct {
	maxBytes int64 // the total size of the filters that the block cache may hold
	keySpace byte  // see Options.KeySpace
	tooLarge atomic.Bool
}

const filterBitsPerKey = 10

// update is called with the tables of the last level after files were added or removed.
func (f *BloomFilters) update(last []pebble.SSTableInfo) {
	bytes := uint64(0)
	for _, t := range last {
		if t.Smallest.UserKey[0] == f.keySpace {
			bytes += t.TableStats.NumEntries * filterBitsPerKey / 8
		}
	}
	f.tooLarge.Store(int64(bytes) > f.maxBytes)
}

// Useful reports whether the cache can hold the filters.
func (f *BloomFilters) Useful() bool { return !f.tooLarge.Load() }
