// SPDX-License-Identifier: Apache-2.0

package cache

import (
	"bytes"
	"sync"

	"github.com/cleatd/cleat/internal/keyrange"
)

// [Counts] remembers the number of keys in large ranges. etcd's range response
// contains the count of the whole range whatever the limit is, so a client that reads page
// by page would make the member count the rest again for each page.
//
// A range is identified by its first existing key and its end. Its count at another revision
// follows from the keys created and deleted in between, as long as the event cache has them.
//
// The invariant: a count is exact, or it is reported as unknown. Package kv gives each read
// with a limit a [Counter]; with a nil Counter the read counts every key itself.

// Changes returns the number of keys of r that were created in the revisions [from, to],
// minus those that were deleted. ok is false if that is unknown.
type Changes interface {
	CountDelta(r keyrange.Interval, from, to int64) (keys int64, ok bool)
}

// Counts has two generations: when the current one is full, it replaces the previous one. Its
// methods may be called concurrently.
type Counts struct {
	events Changes

	mu                sync.Mutex // guards the fields below
	current, previous map[countedRange]rangeCount
}

type countedRange struct{ first, end string }

type rangeCount struct{ main, keys int64 }

const (
	// MinCountedKeys is the number of keys from which a range is worth
	// remembering.
	MinCountedKeys = 256
	// rangeCountsPerGeneration limits the ranges of one generation. Together with
	// maxCountedKeyBytes it keeps the cache below 1 MiB.
	rangeCountsPerGeneration = 400
	// maxCountDistance limits the revisions between a cached count and the
	// wanted one.
	maxCountDistance = 16 << 10
	// maxCountedKeyBytes limits the length of a cached range's keys.
	maxCountedKeyBytes = 1 << 10
)

// NewCounts returns an empty cache.
func NewCounts(events Changes) *Counts {
	return &Counts{events: events, current: make(map[countedRange]rangeCount)}
}

// find returns the number of keys from first to end at revision main, if it can
// be derived from the cache.
func (c *Counts) find(first, end []byte, main int64) (keys int64, known bool) {
	c.mu.Lock()
	cached, known := c.current[countedRange{string(first), string(end)}]
	if !known {
		cached, known = c.previous[countedRange{string(first), string(end)}]
	}
	c.mu.Unlock()
	if !known || cached.main == main {
		return cached.keys, known
	}
	from, to, sign := cached.main, main, int64(1)
	if from > to {
		from, to, sign = to, from, -1
	}
	if to-from > min(cached.keys, maxCountDistance) {
		return 0, false
	}
	delta, known := c.events.CountDelta(keyrange.Of(first, end), from+1, to)
	if !known {
		return 0, false
	}
	return cached.keys + sign*delta, true
}

func (c *Counts) put(first, end []byte, n rangeCount) {
	if n.keys < MinCountedKeys || len(first)+len(end) > maxCountedKeyBytes {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.current) >= rangeCountsPerGeneration {
		c.previous, c.current = c.current, make(map[countedRange]rangeCount, rangeCountsPerGeneration)
	}
	c.current[countedRange{string(first), string(end)}] = n
}

// Reset empties the cache after the store's content was replaced.
func (c *Counts) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.previous, c.current = nil, make(map[countedRange]rangeCount)
}

// Counter counts the keys of one range during a read, until the cache
// knows the number of those that remain. A nil Counter does nothing.
type Counter struct {
	cache *Counts
	end   []byte
	main  int64

	total       int64  // from the cache, once the first key is known; zero if unknown
	first, next []byte // the first key of the range, and the first that is counted but not returned
	before      int64  // the number of keys before next
}

// Counter returns a counter for one read at revision main, of a range with this end.
func (c *Counts) Counter(end []byte, main int64) *Counter {
	return &Counter{cache: c, end: end, main: main}
}

// Visit is called with each key, the number of keys before it, and whether the
// read only counts from here on. It returns the count of the whole range once
// that is known and nothing else has to be read.
func (c *Counter) Visit(key []byte, n int64, full bool) (total int64, known bool) {
	if c == nil || n > 0 && (!full || c.next != nil) {
		return 0, false
	}
	if n == 0 {
		c.first = bytes.Clone(key)
		c.total, known = c.cache.find(key, c.end, c.main)
		if full || !known {
			return c.total, known && full
		}
		return 0, false
	}
	c.next, c.before = bytes.Clone(key), n
	if c.total > 0 {
		c.Finish(c.total)
		return c.total, true
	}
	if rest, known := c.cache.find(key, c.end, c.main); known {
		c.Finish(n + rest)
		return n + rest, true
	}
	return 0, false
}

// Finish stores the count of the whole range.
func (c *Counter) Finish(n int64) {
	if c == nil || c.first == nil {
		return
	}
	c.cache.put(c.first, c.end, rangeCount{c.main, n})
	if c.next != nil {
		c.cache.put(c.next, c.end, rangeCount{c.main, n - c.before})
	}
}
