// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
)

// recordCache caches the newest version of recently written or read keys.
// Reading them from Pebble takes ten times as long.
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
type recordCache struct {
	limit     int   // of one generation
	ringBytes int64 // size of the ring

	previousWanted atomic.Bool // Store.Previous was called

	mu                sync.RWMutex // guards the fields below
	generation        uint64
	current, previous map[string]version
	bytes             int         // of current
	ring              *recordRing // nil until it is needed
	large             largeRecords
}

// version is one version of a key. Its record is nil if the key is deleted or
// does not exist at that revision.
type version struct {
	main   int64
	record storedRecord
}

func (v version) deleted() bool { return v.record == nil }

// pendingVersions are the versions of one key in an open batch, usually only
// one.
type pendingVersions struct {
	newest version
	older  []version // oldest first
}

func (p pendingVersions) with(v version) pendingVersions {
	if p.newest.main != 0 && p.newest.main != v.main {
		p.older = append(p.older, p.newest)
	}
	p.newest = v
	return p
}

// at returns the newest version at or below revision main.
func (p pendingVersions) at(main int64) (version, bool) {
	if p.newest.main <= main {
		return p.newest, true
	}
	if i := sort.Search(len(p.older), func(i int) bool { return p.older[i].main > main }); i > 0 {
		return p.older[i-1], true
	}
	return version{}, false
}

const (
	recordCacheBytes = 8 << 20
	// recordCacheOverhead is about what a map entry costs beside key and
	// record.
	recordCacheOverhead = 96
	// maxCachedRead is the size above which a record that was read counts as large.
	maxCachedRead = 4 << 10
	// keysPerLock is how many keys a commit adds while readers wait.
	keysPerLock = 1024
)

func newRecordCache(ringBytes int64) *recordCache {
	return &recordCache{
		limit: int(min(recordCacheBytes, ringBytes)), ringBytes: ringBytes, current: make(map[string]version),
		large: largeRecords{limit: int(ringBytes / largeRecordShare)},
	}
}

// find returns the newest version of a key, if it is cached, and the
// generation. With headOnly the record may lack its value.
func (c *recordCache) find(key []byte, headOnly bool) (v version, known bool, generation uint64) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	v, known = c.recentLocked(key)
	if known && !v.record.isCompressed() {
		return v, true, c.generation
	}
	record := c.large.entries[string(key)].record
	if record == nil {
		record = v.record
	}
	if record == nil && c.ring != nil {
		record = c.ring.get(key, headOnly)
	}
	if record == nil {
		return version{}, false, c.generation
	}
	return version{record.head().ModRevision(), record}, true, c.generation
}

func (c *recordCache) recentLocked(key []byte) (v version, known bool) {
	if v, known = c.current[string(key)]; !known {
		v, known = c.previous[string(key)]
	}
	return v, known
}

// addCommitted adds the newest version of each key in a batch. It is called
// before the batch's revision is visible, so readers may come between two keys: the
// versions that are not replaced yet are those of their revision.
func (c *recordCache) addCommitted(pending map[string]pendingVersions) {
	c.mu.Lock()
	defer c.mu.Unlock()
	added := 0
	for key, w := range pending {
		if added++; added%keysPerLock == 0 {
			c.rotateLocked()
			c.mu.Unlock()
			c.mu.Lock() // after the readers that wait
		}
		c.addLocked(key, w.newest)
		c.large.remove(key)
		switch record := w.newest.record; {
		case c.ring == nil:
		case c.previousWanted.Load() && len(record) <= maxCarriedRecord && record.head().Version() > 1:
			c.ring.set([]byte(key), record) // for the event of its next update
		default:
			c.ring.replace([]byte(key), record)
		}
	}
	c.rotateLocked()
}

// addRead adds a copy of a version that was read from Pebble or expanded, unless
// the key or the generation has changed since.
func (c *recordCache) addRead(generation uint64, key []byte, v version) {
	if len(key)+len(v.record) > maxCachedRead {
		c.addLargeRead(generation, key, v.record)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.unchangedLocked(generation, key) {
		return
	}
	if c.ring != nil && v.record != nil {
		c.ring.set(key, v.record)
		return
	}
	v.record = bytes.Clone(v.record)
	c.addLocked(string(key), v)
	c.rotateLocked()
}

// addLargeRead copies the record without the lock, for which commits wait.
func (c *recordCache) addLargeRead(generation uint64, key []byte, record storedRecord) {
	c.mu.RLock()
	wanted := c.large.wants(string(key), len(record))
	c.mu.RUnlock()
	var kept storedRecord
	if wanted {
		kept = slices.Clip(bytes.Clone(record))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	recent, _ := c.recentLocked(key)
	expanded := c.generation == generation && recent.record.isCompressed() && recent.main == record.head().ModRevision()
	if expanded || c.unchangedLocked(generation, key) {
		c.large.set(string(key), len(record), kept)
	}
}

// unchangedLocked reports whether a key that was missing in a generation was certainly
// not written since.
func (c *recordCache) unchangedLocked(generation uint64, key []byte) bool {
	_, written := c.recentLocked(key)
	return c.generation == generation && !written
}

func (c *recordCache) addLocked(key string, v version) {
	c.bytes += len(key) + len(v.record) + recordCacheOverhead
	c.current[key] = v
}

// rotateLocked starts a new generation if the current one is full. A generation
// of more than twice the limit, which one large batch can fill, is dropped.
func (c *recordCache) rotateLocked() {
	if c.bytes <= c.limit {
		return
	}
	if c.ring == nil && c.ringBytes > 0 {
		c.ring = newRecordRing(c.ringBytes)
	}
	if c.bytes > 2*c.limit {
		c.dropLocked()
		return
	}
	c.generation++
	c.previous, c.current, c.bytes = c.current, make(map[string]version, len(c.current)), 0
}

func (c *recordCache) dropLocked() {
	c.generation += 2
	c.previous, c.current, c.bytes = nil, make(map[string]version), 0
}

// reset empties the cache after Pebble has ingested tables.
func (c *recordCache) reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dropLocked()
	c.large.reset()
	if c.ring != nil {
		c.ring.close()
		c.ring = nil
	}
}

// close frees the ring's memory for good.
func (c *recordCache) close() {
	c.reset()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ringBytes = 0
}
