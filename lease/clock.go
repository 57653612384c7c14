// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"container/heap"
	"math"
	"time"
)

// moment is the monotonic time since the keeper was created. Unlike a time.Time
// it can represent the end of the longest lease without using the wall clock.
type moment time.Duration

const never = moment(math.MaxInt64)

// after returns never instead of overflowing.
func (m moment) after(d time.Duration) moment {
	if d > 0 && m > never-moment(d) {
		return never
	}
	return m + moment(d)
}

func seconds(n int64) time.Duration { return time.Duration(min(n, MaxTTL)) * time.Second }

// clock measures the time of one lease. Keeper.mu guards all fields.
type clock struct {
	lease      Lease
	deadline   moment // when the lease expires
	checkpoint moment // when to record the remaining time; never if the lease expires before

	// checkpointed is set if the replicated state may have a remaining time below the whole TTL.
	checkpointed bool
	// proposal is set while a checkpoint of this lease, or its reset after a
	// renewal, is being proposed. It is closed when the result is known. Only
	// one runs at a time, so that their order in the log is right.
	proposal chan struct{}
	// removed is closed when the lease has left the table. It is nil until
	// somebody waits.
	removed chan struct{}

	due   moment // lower bound of deadline and checkpoint; the queue is sorted by it
	index int    // the position in the queue; -1 while the expiry is being proposed
}

// reset restarts the clock with the remaining seconds.
func (c *clock) reset(now moment, remaining int64, interval time.Duration) {
	c.deadline = now.after(seconds(remaining))
	c.scheduleCheckpoint(now, interval)
}

// scheduleCheckpoint sets the time of the next checkpoint. A lease that expires
// earlier needs none.
func (c *clock) scheduleCheckpoint(now moment, interval time.Duration) {
	c.checkpoint = now.after(interval)
	if c.checkpoint >= c.deadline {
		c.checkpoint = never
	}
}

// remaining returns the remaining time in whole seconds, rounded up so that the
// lease never expires early.
func (c *clock) remaining(now moment) int64 {
	left := time.Duration(c.deadline - now)
	return int64((left + time.Second - 1) / time.Second)
}

// clocks contains all leases of one leadership in a priority queue.
//
// Renewals are by far the most frequent operation, so a renewal only moves the
// deadline. The clock's position in the queue is corrected when it reaches the
// head, at most once per TTL.
type clocks struct {
	term     uint64
	interval time.Duration // between two checkpoints of a lease
	grace    graceClock
	changes  *changeQueue
	byID     map[int64]*clock
	queue    queue
	ended    chan struct{} // closed at the end of the leadership
}

func (s *clocks) start(now moment, l Lease) {
	c := &clock{lease: l, checkpointed: l.Remaining < l.TTL}
	c.reset(now, l.Remaining, s.interval)
	s.byID[l.ID] = c
	s.enqueue(c)
}

func (s *clocks) stop(id int64) {
	c := s.byID[id]
	if c == nil {
		return
	}
	delete(s.byID, id)
	if c.index >= 0 {
		heap.Remove(&s.queue, c.index)
	}
	if c.removed != nil {
		close(c.removed)
	}
}

// applyChanges applies the table's changes since the last call. It reads the clock
// after it has taken them: otherwise a lease could start before its grant, by as long
// as the goroutine was stalled.
func (s *clocks) applyChanges(clock func() moment) {
	changes := s.changes.drain()
	if len(changes) == 0 {
		return
	}
	now := clock()
	for _, ch := range changes {
		if ch.revoked {
			s.stop(ch.lease.ID)
		} else {
			s.start(now, ch.lease)
		}
	}
}

func (s *clocks) enqueue(c *clock) {
	c.due = min(c.deadline, c.checkpoint)
	heap.Push(&s.queue, c)
}

// queue implements heap.Interface, ordered by due.
type queue []*clock

func (q queue) Len() int           { return len(q) }
func (q queue) Less(i, j int) bool { return q[i].due < q[j].due }
func (q queue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].index, q[j].index = i, j
}

func (q *queue) Push(x any) {
	c := x.(*clock)
	c.index = len(*q)
	*q = append(*q, c)
}

func (q *queue) Pop() any {
	last := len(*q) - 1
	c := (*q)[last]
	(*q)[last] = nil
	*q = (*q)[:last]
	c.index = -1
	return c
}
