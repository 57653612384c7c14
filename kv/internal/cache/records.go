// SPDX-License-Identifier: Apache-2.0

package cache

import (
	"sync"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// [Records] caches the newest record of keys that were updated or read one by one.
// Reading one from Pebble takes ten times as long. A key that was only created is not cached,
// so the cache grows with the keys in use, and not with the store.
//
// The invariant: a record that [Records.Find] returns is the newest committed one. So the
// store passes every commit to the cache, or resets it. A miss says nothing about the key.
//
// Gets (kv/get.go) and the open batch (kv/batchreader.go) use the cache only for speed.

const (
	// MaxRecord is the size of the largest record that is cached with its value.
	MaxRecord = 4 << 10
	// keysPerLock is how many keys a commit adds while readers wait.
	keysPerLock = 1024
)

// Records is the record cache. Its methods may be called concurrently.
type Records struct {
	mu         sync.RWMutex // guards the fields below
	generation uint64       // rises with each commit and reset
	ring       *ring
}

// NewRecords returns an empty cache that grows to at most limit bytes.
func NewRecords(limit int64) *Records {
	return &Records{ring: newRing(limit / 4 * 3)} // the rest is for the ring's index
}

// Find returns a copy of a key's newest record, or nil if it is not cached. With headOnly
// the record may lack its value. The generation is for AddRead.
func (c *Records) Find(key []byte, headOnly bool) (record codec.Stored, generation uint64) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.ring.get(key, headOnly), c.generation
}

// AddRead adds a copy of the newest record that Pebble had after Find had returned the
// generation. It does nothing if a commit came in between, which may have replaced the record.
func (c *Records) AddRead(generation uint64, key []byte, record codec.Stored) {
	if record == nil || len(record) > MaxRecord {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.generation == generation {
		c.ring.set(key, record)
	}
}

// AddCommitted records the newest version of each key in a batch that Pebble has committed.
// It is called before the batch's revision is visible, so readers may come between two keys:
// the records that are not replaced yet are those of their revision.
func (c *Records) AddCommitted(pending map[string]codec.Versions) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.generation++
	added := 0
	for key, versions := range pending {
		added++
		if added%keysPerLock == 0 {
			c.mu.Unlock()
			c.mu.Lock() // after the readers that wait
		}
		c.ring.replace([]byte(key), versions.Newest.Record)
	}
}

// Reset empties the cache. The store calls it after writes that bypass AddCommitted.
func (c *Records) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.generation++
	c.ring = newRing(int64(c.ring.limit))
}
