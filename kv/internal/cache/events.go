// SPDX-License-Identifier: Apache-2.0

package cache

import (
	"sort"
	"sync"
	"sync/atomic"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv/internal/codec"
	"github.com/cleatd/cleat/kv/internal/keyset"
)

// [Events] keeps the events of the newest revisions in memory. Reading them from
// Pebble takes a seek for each.
//
// The invariant: the cache has all events from its first revision up to the newest commit.
// A read that begins earlier reports a miss, and never a part of the events.
//
// Package kv appends each commit, and serves watchers from the cache. Watchers that are up to
// date also rely on it to survive a compaction. [Counts] derives counts from it.
// Beside the cache, [Chunks] keeps some events of single ranges, of any age.

// Event is one change of one key. A deletion's record has only the key and the revision.
type Event struct {
	Deleted bool
	Record  codec.Stored
	Large   *keyset.List // if set, the event stands for the deletion of all these keys
}

// NewEvent returns the event of a change. It ignores the record of a deletion.
func NewEvent(key []byte, main int64, deleted bool, record codec.Stored) Event {
	if deleted {
		record = codec.Stored(codec.NewRecord(key, nil, 0, main, 0, 0))
	}
	return Event{Deleted: deleted, Record: record}
}

func (e Event) main() int64 { return e.Record.Head().ModRevision() }

// Events holds the most recent events in whole revisions, up to its current size, which never
// exceeds its limit. It always keeps the newest revision. Retained revisions may exceed the size:
// those of the newest batch are always kept, and older ones up to retainedFactor times the limit.
type Events struct {
	limit       int
	size        atomic.Int64 // see Resize
	retained    atomic.Int64 // the first retained revision; zero: none
	uncountable atomic.Int64 // see MarkUncountable

	mu        sync.RWMutex
	first     int64            // the oldest revision from which all events are here
	next      int64            // the newest revision + 1
	revisions []cachedRevision // in order; a revision without events is left out
	bytes     int
}

const (
	retainedFactor = 4
	// eventOverhead is the memory of an event and its revision, beside the record.
	eventOverhead = 128
)

// LargeEvents is the number of events above which a revision is large.
const LargeEvents = 4096

type cachedRevision struct {
	main   int64
	events []Event
	bytes  int
	large  bool // it has a large delete, or more than LargeEvents events
}

// NewEvents returns an empty cache of limit bytes. Its first event will have revision next.
func NewEvents(limit int, next int64) *Events {
	c := &Events{limit: limit, first: next, next: next}
	c.Resize(int64(limit))
	return c
}

// Resize sets the size to which Append cuts the cache, up to the limit.
func (c *Events) Resize(bytes int64) { c.size.Store(min(bytes, int64(c.limit))) }

// Reset empties the cache; the next event will have revision next.
func (c *Events) Reset(next int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.first, c.next, c.revisions, c.bytes = next, next, nil, 0
	c.uncountable.Store(0)
}

// Retain keeps the revisions from a revision on beyond the limit; zero means none.
func (c *Events) Retain(from int64) { c.retained.Store(from) }

// MarkUncountable makes CountDelta fail for the revisions up to last. Their events do not
// tell which keys were created and deleted.
func (c *Events) MarkUncountable(last int64) { c.uncountable.Store(last) }

// Append adds the events of a batch whose newest revision is last.
func (c *Events) Append(events []Event, last int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	older, olderBytes := len(c.revisions), c.bytes
	for len(events) > 0 {
		main := events[0].Record.Head().ModRevision()
		n := 1
		for n < len(events) && events[n].Record.Head().ModRevision() == main {
			n++
		}
		part := cachedRevision{main: main, events: events[:n:n], large: n > LargeEvents}
		for _, e := range part.events {
			part.bytes += len(e.Record) + eventOverhead
			if e.Large != nil {
				part.bytes, part.large = part.bytes+e.Large.Bytes(), true
			}
		}
		c.revisions, c.bytes = append(c.revisions, part), c.bytes+part.bytes
		events = events[n:]
	}
	c.next = last + 1
	drop, retained := 0, c.retained.Load()
	for int64(c.bytes) > c.size.Load() && drop < len(c.revisions)-1 {
		if retained > 0 && c.revisions[drop].main >= retained && (drop >= older || olderBytes <= retainedFactor*c.limit) {
			break
		}
		olderBytes -= c.revisions[drop].bytes
		c.bytes -= c.revisions[drop].bytes
		c.first = c.revisions[drop].main + 1
		c.revisions[drop] = cachedRevision{}
		drop++
	}
	c.revisions = c.revisions[drop:]
}

// Skipped is how a read reports that it has skipped n events of other keys. It is called between
// two revisions, after at least SkipStep events, and may stop the read there.
type Skipped func(n int) (stop bool)

// SkipStep is the least number of events for which a read calls [Skipped].
const SkipStep = 256

// Read returns the events of r in [from, to], and the first revision that the
// result does not cover. ok is false if the cache does not reach back to from.
// onSkip may be nil; it runs without the cache's lock.
func (c *Events) Read(r keyrange.Interval, from, to int64, maxBytes int, onSkip Skipped) (events []Event, next int64, ok bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if from < c.first {
		return nil, 0, false
	}
	i := c.searchLocked(from)
	size, skipped := 0, 0
	for ; i < len(c.revisions) && c.revisions[i].main <= to; i++ {
		if size >= maxBytes && size > 0 || c.revisions[i].large && c.revisions[i].main > from {
			return events, c.revisions[i].main, true
		}
		for _, e := range c.revisions[i].events {
			if e.Large != nil {
				events, size = append(events, e), size+e.Large.Bytes()
			} else if r.Contains(e.Record.Head().Key()) {
				events, size = append(events, e), size+e.Record.Size()
			} else {
				skipped++
			}
		}
		if next := c.revisions[i].main + 1; onSkip != nil && skipped >= SkipStep && next <= to {
			c.mu.RUnlock()
			stop := onSkip(skipped)
			c.mu.RLock()
			if stop || next < c.first {
				return events, next, true
			}
			i, skipped = c.searchLocked(next)-1, 0
		}
	}
	return events, min(to+1, c.next), true
}

// CountDelta returns the number of keys of r that were created between two
// revisions, minus those that were deleted. ok is false if the cache does not have
// all revisions.
func (c *Events) CountDelta(r keyrange.Interval, from, to int64) (keys int64, ok bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if from < c.first || from <= c.uncountable.Load() || to >= c.next { // the store's content may have been replaced
		return 0, false
	}
	for i := c.searchLocked(from); i < len(c.revisions) && c.revisions[i].main <= to; i++ {
		for _, e := range c.revisions[i].events {
			switch head := e.Record.Head(); {
			case !r.Contains(head.Key()):
			case e.Deleted:
				keys--
			case head.Version() == 1:
				keys++
			}
		}
	}
	return keys, true
}

// LargeRevision returns the events of a large revision, and otherwise nil. The caller must
// not change them. ok is false if the cache does not reach back to the revision.
func (c *Events) LargeRevision(main int64) (events []Event, ok bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if i := c.searchLocked(main); i < len(c.revisions) && c.revisions[i].main == main && c.revisions[i].large {
		return c.revisions[i].events, true
	}
	return nil, main >= c.first
}

// searchLocked returns the index of the first cached revision from a revision on.
func (c *Events) searchLocked(from int64) int {
	return sort.Search(len(c.revisions), func(i int) bool { return c.revisions[i].main >= from })
}
