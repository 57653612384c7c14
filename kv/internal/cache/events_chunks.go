// SPDX-License-Identifier: Apache-2.0

package cache

import (
	"bytes"
	"slices"
	"sort"
	"sync"

	"github.com/cleatd/cleat/internal/keyrange"
)

// The limits of [Chunks]. A look-up visits every chunk.
const maxChunks, maxChunksBytes = 256, 4 << 20

// Chunks keeps the results of the latest reads that had to search for the events of a range, so
// that the watchers of one range, which resume together, search once. The history does not
// change, so a chunk stays valid; the caller checks for compactions. The zero value is empty.
// Its methods may be called concurrently.
type Chunks struct {
	mu     sync.Mutex
	chunks []chunk // the oldest first
	bytes  int
}

// chunk has all events of a range in the revisions [from, next).
type chunk struct {
	keys       keyrange.Interval
	from, next int64
	events     []Event // never changed, because readers share them
	bytes      int
}

func (c *chunk) isOf(r keyrange.Interval) bool {
	return bytes.Equal(c.keys.From, r.From) && bytes.Equal(c.keys.To, r.To)
}

// Read is like [Events.Read]; the caller must not change the events. After a miss, next is where
// the caller's own read should end: at the next chunk of the range, or else after to.
func (c *Chunks) Read(r keyrange.Interval, from, to int64, maxBytes int) (events []Event, next int64, ok bool) {
	found, ok := c.find(r, from)
	if !ok {
		if found.from > from {
			return nil, min(found.from, to+1), false
		}
		return nil, to + 1, false
	}
	events = found.events
	events = events[sort.Search(len(events), func(i int) bool { return events[i].main() >= from }):]
	size := 0
	for i, e := range events {
		if e.main() > to || i > 0 && size >= maxBytes && e.main() != events[i-1].main() {
			return events[:i], min(e.main(), to+1), true
		}
		size += e.Record.Size()
	}
	return events, min(found.next, to+1), true
}

// find returns a chunk of the range that covers a revision, or else the first later one, if any.
func (c *Chunks) find(r keyrange.Interval, rev int64) (found chunk, covers bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.chunks {
		switch k := &c.chunks[i]; {
		case k.next <= rev || !k.isOf(r):
		case k.from <= rev:
			return *k, true
		case found.from == 0 || k.from < found.from:
			found = *k
		}
	}
	return found, false
}

// Add keeps all events of a range in [from, next), unless they may contain a large revision. It
// joins small neighbours, so that watchers with different starts do not evict each other's chunks.
func (c *Chunks) Add(r keyrange.Interval, from, next int64, events []Event) {
	added := chunk{from: from, next: next, events: events, bytes: len(r.From) + len(r.To)}
	for _, e := range events {
		if e.Large != nil {
			return
		}
		added.bytes += len(e.Record) + eventOverhead
	}
	const most = maxChunksBytes / 4
	if added.bytes > most || len(events) > LargeEvents {
		return
	}
	added.keys = keyrange.Interval{From: bytes.Clone(r.From), To: bytes.Clone(r.To)}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.chunks = slices.DeleteFunc(c.chunks, func(k chunk) bool {
		switch fits := added.bytes+k.bytes <= most; {
		case !k.isOf(r):
			return false
		case added.from <= k.from && k.next <= added.next: // a concurrent read has added it
		case fits && k.next == added.from:
			added.prepend(k)
		case fits && k.from == added.next:
			earlier := added
			added = k
			added.prepend(earlier)
		default:
			return false
		}
		c.bytes -= k.bytes
		return true
	})
	c.chunks, c.bytes = append(c.chunks, added), c.bytes+added.bytes
	for len(c.chunks) > maxChunks || c.bytes > maxChunksBytes {
		c.bytes -= c.chunks[0].bytes
		c.chunks = slices.Delete(c.chunks, 0, 1)
	}
}

// prepend extends a chunk by one that ends where it begins.
func (c *chunk) prepend(earlier chunk) {
	c.from, c.events = earlier.from, slices.Concat(earlier.events, c.events)
	c.bytes += earlier.bytes - len(c.keys.From) - len(c.keys.To)
}

// Reset drops all chunks.
func (c *Chunks) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.chunks, c.bytes = nil, 0
}
