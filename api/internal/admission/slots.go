// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// slots limit how many large reads run at once. Each connection has a queue,
// and the queues are served in turn, so a client with many requests delays only
// itself. A connection over its limit is skipped until it has released memory.
type slots struct {
	waiting atomic.Int64 // in all queues

	mu     sync.Mutex // guards the fields below
	total  int
	free   int          // below zero after the total shrank
	queues []*slotQueue // those with waiters; the first is served next
	byConn map[*connUsage]*slotQueue
}

type slotQueue struct {
	usage   *connUsage
	waiters []chan struct{} // each is closed when its request gets a slot
}

// A waiting request costs one goroutine.
const (
	maxWaiting        = 4096
	maxWaitingPerConn = 512
)

var errQueueFull = errors.New("api: too many large reads are waiting")

func newSlots(n int) *slots {
	return &slots{total: n, free: n, byConn: make(map[*connUsage]*slotQueue)}
}

// resize changes the number of slots. Running requests keep theirs.
func (s *slots) resize(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free += n - s.total
	s.total = n
	s.dispatchLocked()
}

func (s *slots) tryAcquire(u *connUsage) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.free <= 0 || len(s.queues) > 0 || u.overLimit() {
		return false
	}
	s.free--
	return true
}

func (s *slots) acquire(ctx context.Context, u *connUsage) error {
	granted, err := s.enqueue(u)
	if err != nil {
		return err
	}
	select {
	case <-granted:
		return nil
	case <-ctx.Done():
	}
	if !s.dequeue(u, granted) {
		s.release() // the slot came at the same moment
	}
	return context.Cause(ctx)
}

func (s *slots) enqueue(u *connUsage) (<-chan struct{}, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.byConn[u]
	if s.waiting.Load() >= maxWaiting || q != nil && len(q.waiters) >= maxWaitingPerConn {
		return nil, errQueueFull
	}
	if q == nil {
		q = &slotQueue{usage: u}
		s.byConn[u] = q
		s.queues = append(s.queues, q)
	}
	granted := make(chan struct{})
	q.waiters = append(q.waiters, granted)
	s.waiting.Add(1)
	s.dispatchLocked()
	return granted, nil
}

// dequeue returns false if the request has got its slot.
func (s *slots) dequeue(u *connUsage, granted <-chan struct{}) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.byConn[u]
	if q == nil {
		return false
	}
	i := slices.IndexFunc(q.waiters, func(w chan struct{}) bool { return w == granted })
	if i < 0 {
		return false
	}
	q.waiters = slices.Delete(q.waiters, i, i+1)
	s.waiting.Add(-1)
	if len(q.waiters) == 0 {
		s.removeLocked(q)
	}
	return true
}

func (s *slots) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free++
	s.dispatchLocked()
}

// recheck serves a queue that was skipped, after its connection released
// memory.
func (s *slots) recheck() {
	if s.waiting.Load() == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dispatchLocked()
}

func (s *slots) dispatchLocked() {
	for s.free > 0 {
		i := slices.IndexFunc(s.queues, func(q *slotQueue) bool { return !q.usage.overLimit() })
		if i < 0 {
			return
		}
		q := s.queues[i]
		close(q.waiters[0])
		q.waiters = q.waiters[1:]
		s.free--
		s.waiting.Add(-1)
		s.queues = append(slices.Delete(s.queues, i, i+1), q)
		if len(q.waiters) == 0 {
			s.removeLocked(q)
		}
	}
}

// slot is the right to run one large read.
type slot struct {
	slots   *slots
	started time.Time
	once    sync.Once
}

func (s *slots) newSlot() *slot { return &slot{slots: s, started: time.Now()} }

// releaseAfterSending releases the slot after the response was sent, or at the
// latest after twice the time that reading it took: sending takes CPU time
// too, but a client that reads slowly must not keep the slot.
func (s *slot) releaseAfterSending() { time.AfterFunc(2*time.Since(s.started), s.release) }

// release may be called more than once, by any goroutine, and on nil.
func (s *slot) release() {
	if s != nil {
		s.once.Do(s.slots.release)
	}
}

func (s *slots) removeLocked(q *slotQueue) {
	delete(s.byConn, q.usage)
	s.queues = slices.DeleteFunc(s.queues, func(other *slotQueue) bool { return other == q })
}
