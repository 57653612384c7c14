// SPDX-License-Identifier: Apache-2.0

package activity

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
)

// A table is a set-associative cache of counters. A new key takes a free or idle slot in its set.
// If there is none, the table refuses it, and the caller counts under a more general key. But every
// evictEvery-th such miss evicts the entry with the fewest requests since the set's last eviction.
// So a busy key soon gets a slot and keeps it, while a flood of unique keys rarely allocates.
const (
	ways        = 8
	evictEvery  = 61 // a prime, so that a periodic load does not always offer the same key
	idleSeconds = 60
)

// table identifies keys by their seeded 64-bit hashes alone.
type table[K any] []set[K]

type set[K any] struct {
	entries [ways]atomic.Pointer[entry[K]] // written under mu

	mu     sync.Mutex
	misses int
}

type entry[K any] struct {
	hash     uint64
	key      K
	baseline int64 // its requests at the set's last eviction; under set.mu
	counters
}

func newTable[K any](size int) table[K] { return make(table[K], size/ways) }

// entry returns the entry of a hash, or nil. It calls key only for a new entry.
func (t table[K]) entry(hash uint64, now time.Time, key func() K) *entry[K] {
	s := &t[hash%uint64(len(t))]
	if e := s.find(hash); e != nil {
		return e
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.find(hash); e != nil {
		return e
	}
	place := s.placeLocked(now)
	if place == nil {
		return nil
	}
	e := &entry[K]{hash: hash, key: key(), since: now}
	e.last.Store(now.Unix())
	place.Store(e)
	return e
}

func (t table[K]) all(yield func(*entry[K]) bool) {
	for i := range t {
		for j := range ways {
			if e := t[i].entries[j].Load(); e != nil && !yield(e) {
				return
			}
		}
	}
}

func (s *set[K]) find(hash uint64) *entry[K] {
	for i := range ways {
		if e := s.entries[i].Load(); e == nil || e.hash == hash { // places fill in order
			return e
		}
	}
	return nil
}

func (s *set[K]) placeLocked(now time.Time) (place *atomic.Pointer[entry[K]]) {
	oldest := now.Unix() - idleSeconds
	for i := range ways {
		e := s.entries[i].Load()
		if e == nil {
			return &s.entries[i]
		}
		if last := e.last.Load(); last < oldest {
			place, oldest = &s.entries[i], last
		}
	}
	s.misses++
	if place != nil || s.misses < evictEvery {
		return place
	}
	s.misses = 0
	fewest := int64(math.MaxInt64)
	for i := range ways {
		e := s.entries[i].Load()
		recent := e.requests.Load() - e.baseline
		e.baseline += recent
		if recent < fewest {
			place, fewest = &s.entries[i], recent
		}
	}
	return place
}

type counters struct {
	since                    time.Time
	last                     atomic.Int64 // Unix time in seconds
	requests, received, sent atomic.Int64
}

func (c *counters) add(now time.Time, t Traffic) {
	if second := now.Unix(); c.last.Load() != second {
		c.last.Store(second)
	}
	if t.Requests != 0 { // the events of a watch have none
		c.requests.Add(t.Requests)
		c.received.Add(t.Received)
	}
	c.sent.Add(t.Sent)
}

func (c *counters) used() bool { return c.last.Load() != 0 }

func (c *counters) proto() *admin.Traffic {
	return &admin.Traffic{
		Since: timestamppb.New(c.since), Last: &timestamppb.Timestamp{Seconds: c.last.Load()},
		Requests: c.requests.Load(), ReceivedBytes: c.received.Load(), SentBytes: c.sent.Load(),
	}
}
