// SPDX-License-Identifier: Apache-2.0

// Package recordcache caches the newest version of recently written or read keys.
// Reading them from Pebble takes ten times as long.
//
//	two generations  maps with the keys of the last commits
//	ring             millions of small records and heads, outside of Go's heap
//	large records    those above MaxSmallRead that were read
//
// The invariant: a version that [Cache.Find] returns is the newest committed one. So the
// store passes every commit to the cache, or resets it.
//
// Gets (kv/get.go) only gain time from the cache. The open batch (kv/batchreader.go) also
// relies on the generations, to keep using an iterator that is older than the last commit.
package recordcache

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// Cache is the record cache. Its methods may be called concurrently.
//
// It has two generations. New versions go to the current one; when that is
// full, it replaces the previous one. Every commit adds its keys, so
//
//   - a missing key was not written since the previous generation began;
//   - a version read from Pebble is still the newest if its key is missing and
//     the generation has not changed since the read began.
//
// When the first generation is full, the ring begins. It has these versions too,
// and keeps them for longer: every commit replaces what it has of its keys.
// Large records that were read have a place of their own, in expanded form, from which
// every commit removes its keys.
type Cache struct {
	limit     int   // of one generation
	ringBytes int64 // size of the ring

	previousWanted atomic.Bool // see WantPrevious

	mu                sync.RWMutex // guards the fields below
	generation        uint64
	current, previous map[string]codec.Version
	bytes             int   // of current
	ring              *ring // nil until it is needed
	large             largeRecords
}

const (
	generationBytes = 8 << 20
	// entryOverhead is about what a map entry costs beside key and
	// record.
	entryOverhead = 96
	// MaxSmallRead is the size above which a record that was read counts as large.
	MaxSmallRead = 4 << 10
	// MaxPrevious is the size up to which an event carries the record that it replaces. A
	// look-up costs more than sending such a record.
	MaxPrevious = 1 << 10
	// keysPerLock is how many keys a commit adds while readers wait.
	keysPerLock = 1024
)

// Limits are the sizes of the cache's parts, in bytes.
type Limits struct {
	Generation int   // of each of the two
	Ring       int64 // zero: there is no ring
	Large      int
}

// LimitsFor returns the usual limits for a ring of this size.
func LimitsFor(ringBytes int64) Limits {
	return Limits{Generation: int(min(generationBytes, ringBytes)), Ring: ringBytes, Large: int(ringBytes / largeRecordShare)}
}

// New returns an empty cache. The caller closes it.
func New(l Limits) *Cache {
	return &Cache{limit: l.Generation, ringBytes: l.Ring, current: make(map[string]codec.Version), large: largeRecords{limit: l.Large}}
}

// WantPrevious makes the ring keep the values of updated records up to MaxPrevious from
// now on, so that the event of their next update can carry them.
func (c *Cache) WantPrevious() {
	if !c.previousWanted.Load() { // readers write nothing that they share
		c.previousWanted.Store(true)
	}
}

// PreviousWanted reports whether WantPrevious was called.
func (c *Cache) PreviousWanted() bool { return c.previousWanted.Load() }

// Find returns the newest version of a key, if it is cached, and the
// generation. With headOnly the record may lack its value.
func (c *Cache) Find(key []byte, headOnly bool) (v codec.Version, known bool, generation uint64) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	v, known = c.recentLocked(key)
	if known && !v.Record.IsCompressed() {
		return v, true, c.generation
	}
	record := c.large.entries[string(key)].record
	if record == nil {
		record = v.Record
	}
	if record == nil && c.ring != nil {
		record = c.ring.get(key, headOnly)
	}
	if record == nil {
		return codec.Version{}, false, c.generation
	}
	return codec.Version{Main: record.Head().ModRevision(), Record: record}, true, c.generation
}

func (c *Cache) recentLocked(key []byte) (v codec.Version, known bool) {
	if v, known = c.current[string(key)]; !known {
		v, known = c.previous[string(key)]
	}
	return v, known
}

// AddCommitted adds the newest version of each key in a batch. It is called
// before the batch's revision is visible, so readers may come between two keys: the
// versions that are not replaced yet are those of their revision.
func (c *Cache) AddCommitted(pending map[string]codec.Versions) {
	c.mu.Lock()
	defer c.mu.Unlock()
	added := 0
	for key, w := range pending {
		if added++; added%keysPerLock == 0 {
			c.rotateLocked()
			c.mu.Unlock()
			c.mu.Lock() // after the readers that wait
		}
		c.addLocked(key, w.Newest)
		c.large.remove(key)
		switch record := w.Newest.Record; {
		case c.ring == nil:
		case c.previousWanted.Load() && len(record) <= MaxPrevious && record.Head().Version() > 1:
			c.ring.set([]byte(key), record) // for the event of its next update
		default:
			c.ring.replace([]byte(key), record)
		}
	}
	c.rotateLocked()
}

// AddRead adds a copy of a version that was read from Pebble or expanded, unless
// the key or the generation has changed since.
func (c *Cache) AddRead(generation uint64, key []byte, v codec.Version) {
	if len(key)+len(v.Record) > MaxSmallRead {
		c.addLargeRead(generation, key, v.Record)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.unchangedLocked(generation, key) {
		return
	}
	if c.ring != nil && v.Record != nil {
		c.ring.set(key, v.Record)
		return
	}
	v.Record = bytes.Clone(v.Record)
	c.addLocked(string(key), v)
	c.rotateLocked()
}

// addLargeRead copies the record without the lock, for which commits wait.
func (c *Cache) addLargeRead(generation uint64, key []byte, record codec.Stored) {
	c.mu.RLock()
	wanted := c.large.wants(string(key), len(record))
	c.mu.RUnlock()
	var kept codec.Stored
	if wanted {
		kept = slices.Clip(bytes.Clone(record))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	recent, _ := c.recentLocked(key)
	expanded := c.generation == generation && recent.Record.IsCompressed() && recent.Main == record.Head().ModRevision()
	if expanded || c.unchangedLocked(generation, key) {
		c.large.set(string(key), len(record), kept)
	}
}

// unchangedLocked reports whether a key that was missing in a generation was certainly
// not written since.
func (c *Cache) unchangedLocked(generation uint64, key []byte) bool {
	_, written := c.recentLocked(key)
	return c.generation == generation && !written
}

func (c *Cache) addLocked(key string, v codec.Version) {
	c.bytes += len(key) + len(v.Record) + entryOverhead
	c.current[key] = v
}

// rotateLocked starts a new generation if the current one is full. A generation
// of more than twice the limit, which one large batch can fill, is dropped.
func (c *Cache) rotateLocked() {
	if c.bytes <= c.limit {
		return
	}
	if c.ring == nil && c.ringBytes > 0 {
		c.ring = newRing(c.ringBytes)
	}
	if c.bytes > 2*c.limit {
		c.dropLocked()
		return
	}
	c.generation++
	c.previous, c.current, c.bytes = c.current, make(map[string]codec.Version, len(c.current)), 0
}

func (c *Cache) dropLocked() {
	c.generation += 2
	c.previous, c.current, c.bytes = nil, make(map[string]codec.Version), 0
}

// Reset empties the cache. The store calls it after writes that bypass AddCommitted.
func (c *Cache) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dropLocked()
	c.large.reset()
	if c.ring != nil {
		c.ring.close()
		c.ring = nil
	}
}

// Close frees the ring's memory for good.
func (c *Cache) Close() {
	c.Reset()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ringBytes = 0
}
