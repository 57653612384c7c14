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
type BloomFilters struct {
	maxBytes int64 // of filters that the cache may hold
	keySpace byte  // see Options.KeySpace
	tooLarge atomic.Bool
}

const filterBitsPerKey = 10

// update is called after files were added or removed. It returns false if it
// has to be called again soon, because Pebble loads a file's statistics some time
// after it has added the file.
func (f *BloomFilters) update(db *pebble.DB) (complete bool) {
	levels, err := db.SSTables()
	if err != nil {
		return false // a file is being replaced
	}
	complete = true
	bytes := uint64(0)
	for _, t := range levels[len(levels)-1] {
		if t.Smallest.UserKey[0] == f.keySpace {
			complete = complete && t.TableStats.NumEntries > 0
			bytes += t.TableStats.NumEntries * filterBitsPerKey / 8
		}
	}
	f.tooLarge.Store(int64(bytes) > f.maxBytes)
	return complete
}

// Useful reports whether the cache can hold the filters.
func (f *BloomFilters) Useful() bool { return !f.tooLarge.Load() }
