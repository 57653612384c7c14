// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"
)

// Event is one change of one key. A deletion's record has only the key and the
// revision of the deletion.
type Event struct {
	Delete bool
	Record Record
}

// storedEvent is an Event whose record is not expanded yet.
type storedEvent struct {
	deleted  bool
	record   storedRecord
	previous storedRecord // nil if it has to be looked up; see Store.Previous
	large    *largeDelete // if set, the event stands for all of its keys
}

// newEvent returns the event of a change. It ignores the record of a deletion.
func newEvent(key []byte, main int64, deleted bool, record storedRecord) storedEvent {
	if deleted {
		record = storedRecord(NewRecord(key, nil, 0, main, 0, 0))
	}
	return storedEvent{deleted: deleted, record: record}
}

// expandEvents takes only the keys of r from a large delete.
func (s *Store) expandEvents(stored []storedEvent, r Range) ([]Event, error) {
	events := slices.Grow([]Event(nil), len(stored))
	for _, e := range stored {
		if e.large != nil {
			events = slices.AppendSeq(events, e.large.events(r))
			continue
		}
		record, err := s.expand(e.record)
		if err != nil {
			return nil, err
		}
		events = append(events, Event{Delete: e.deleted, Record: record})
	}
	return events, nil
}

// eventCache holds the most recent events in whole revisions, up to a size
// limit. It always keeps the newest revision. It keeps retained revisions beyond
// the limit: those of the newest batch, and older ones up to retainedFactor times
// the limit.
type eventCache struct {
	limit       int
	retained    atomic.Int64 // the first retained revision; zero: none
	uncountable atomic.Int64 // the newest revision of an uncountable batch; visit begins above it

	mu        sync.RWMutex
	first     int64            // the oldest revision from which all events are here
	next      int64            // the newest revision + 1
	revisions []cachedRevision // in order; a revision without events is left out
	bytes     int
}

const retainedFactor = 4

type cachedRevision struct {
	main   int64
	events []storedEvent
	bytes  int
	large  bool // it has a large delete
}

func newEventCache(limit int, next int64) *eventCache {
	return &eventCache{limit: limit, first: next, next: next}
}

// reset empties the cache; the next event will have revision next.
func (c *eventCache) reset(next int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.first, c.next, c.revisions, c.bytes = next, next, nil, 0
	c.uncountable.Store(0)
}

// resetEvents empties the event cache and what depends on it.
func (s *Store) resetEvents(next int64) {
	s.events.reset(next)
	s.rangeCounts.reset()
}

// append adds the events of a batch whose newest revision is last.
func (c *eventCache) append(events []storedEvent, last int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	older, olderBytes := len(c.revisions), c.bytes
	for len(events) > 0 {
		main := events[0].record.head().ModRevision()
		n := 1
		for n < len(events) && events[n].record.head().ModRevision() == main {
			n++
		}
		part := cachedRevision{main: main, events: events[:n:n]}
		for _, e := range part.events {
			part.bytes += len(e.record) + len(e.previous) + 64 // memory of an event beside its records
			if e.large != nil {
				part.bytes, part.large = part.bytes+e.large.keys.bytes, true
			}
		}
		c.revisions, c.bytes = append(c.revisions, part), c.bytes+part.bytes
		events = events[n:]
	}
	c.next = last + 1
	drop, retained := 0, c.retained.Load()
	for c.bytes > c.limit && drop < len(c.revisions)-1 {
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

// read returns the events of r in [from, to], and the first revision that the
// result does not cover. ok is false if the cache does not reach back to from.
func (c *eventCache) read(r Range, from, to int64, maxBytes int) (events []storedEvent, next int64, ok bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if from < c.first {
		return nil, 0, false
	}
	i := c.searchLocked(from)
	size := 0
	for ; i < len(c.revisions) && c.revisions[i].main <= to; i++ {
		if size >= maxBytes && size > 0 || c.revisions[i].large && c.revisions[i].main > from {
			return events, c.revisions[i].main, true
		}
		for _, e := range c.revisions[i].events {
			if e.large != nil {
				events, size = append(events, e), size+e.large.keys.bytes
			} else if r.contains(e.record.head().Key()) {
				events, size = append(events, e), size+e.record.size()
			}
		}
	}
	return events, min(to+1, c.next), true
}

// countDelta returns the number of keys of r that were created between two
// revisions, minus those that were deleted. ok is false if the cache does not have
// all revisions.
func (c *eventCache) countDelta(r Range, from, to int64) (keys int64, ok bool) {
	ok = c.visit(r, from, to, func(e storedEvent) bool {
		if e.deleted {
			keys--
		} else if e.record.head().Version() == 1 {
			keys++
		}
		return true
	})
	return keys, ok
}

// visit calls fn with the events of r in [from, to]. It returns false if fn does,
// or if the cache does not have all revisions.
func (c *eventCache) visit(r Range, from, to int64, fn func(storedEvent) bool) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if from < c.first || from <= c.uncountable.Load() || to >= c.next { // the store's content may have been replaced
		return false
	}
	i := c.searchLocked(from)
	for ; i < len(c.revisions) && c.revisions[i].main <= to; i++ {
		for _, e := range c.revisions[i].events {
			if r.contains(e.record.head().Key()) && !fn(e) {
				return false
			}
		}
	}
	return true
}

// revision returns the zero value for one that is not cached. Its events never change.
func (c *eventCache) revision(main int64) cachedRevision {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if i := c.searchLocked(main); i < len(c.revisions) && c.revisions[i].main == main {
		return c.revisions[i]
	}
	return cachedRevision{}
}

// searchLocked returns the index of the first cached revision from a revision on.
func (c *eventCache) searchLocked(from int64) int {
	return sort.Search(len(c.revisions), func(i int) bool { return c.revisions[i].main >= from })
}
