// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/status"
)

const (
	// queueStallTimeout is how long a waiter stays behind older ones if none of them is served.
	queueStallTimeout = time.Second
	// queueCheckInterval bounds how late the queue notices a timeout, a new limit, or room
	// that small messages have left.
	queueCheckInterval = 100 * time.Millisecond
	// reservationsPerLimit is how many repeated reads of a connection run at once.
	reservationsPerLimit = 16
)

// queue serves those who wait for large messages in order of arrival. Budget.mu guards it.
//
// A waiter blocks the lowest account in which it does not fit, so a connection at its own
// limit delays no other. Later reads below a blocked account wait too. The memory may belong
// to a stalled client, so they overtake after queueStallTimeout.
type queue struct {
	waiters []*waiter
	blocked map[*account]bool
	timer   *time.Timer // pending while there are waiters
}

type waiter struct {
	account     *account
	least, want int
	since       time.Time // of its arrival, or of the last service of an older waiter
	granted     chan int  // gets the bytes that were charged, or 0 if they will never fit
}

// reserve waits for its turn, charges want bytes as forLarge, and returns the charge. If the
// queue stalls, it settles for least. It fails with errMessageMemory if that will never fit.
func (a *account) reserve(ctx context.Context, least, want int) (int, error) {
	b := a.budget
	w := &waiter{account: a, least: least, want: want, since: time.Now(), granted: make(chan int, 1)}
	b.mu.Lock()
	b.queue.waiters = append(b.queue.waiters, w)
	b.serveLocked()
	b.mu.Unlock()
	select {
	case n := <-w.granted:
		if n == 0 {
			return 0, errMessageMemory
		}
		return n, nil
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if i := slices.Index(b.queue.waiters, w); i >= 0 {
		b.queue.waiters = slices.Delete(b.queue.waiters, i, i+1)
	} else {
		a.addLocked(forLarge, -<-w.granted)
	}
	b.serveLocked()
	return 0, status.FromContextError(ctx.Err()).Err()
}

// nextReservation returns what to reserve for a read that was dropped at a size, which
// may have been a part of it.
func nextReservation(size, limit int) int {
	if size > limit/2 {
		return limit // or later reads would take the room that it needs to grow
	}
	return max(min(2*size, limit/2), limit/reservationsPerLimit)
}

// mustQueue reports whether a new read of this size would overtake a waiter. One
// below the least reservation may: queueing it would take more memory than serving it.
func (a *account) mustQueue(size int) bool {
	if size <= smallMessageBytes {
		return false
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return size > a.limitLocked(forLarge)/reservationsPerLimit && a.isBlockedLocked()
}

func (a *account) isBlockedLocked() bool {
	return a != nil && (a.budget.queue.blocked[a] || a.parent.isBlockedLocked())
}

func (b *Budget) serve() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.serveLocked()
}

func (b *Budget) serveLocked() {
	q := &b.queue
	if q.blocked = nil; len(q.waiters) == 0 {
		return
	}
	q.blocked = map[*account]bool{}
	now, moved := time.Now(), false
	q.waiters = slices.DeleteFunc(q.waiters, func(w *waiter) bool {
		a := w.account
		limit := a.limitLocked(forLarge)
		if w.least > limit {
			w.granted <- 0
			return true
		}
		stalled, behind := now.Sub(w.since) >= queueStallTimeout, a.isBlockedLocked()
		n := min(w.want, limit)
		if stalled {
			n = w.least
		} else if moved {
			w.since = now
		}
		if full := a.fullLocked(forLarge, n, nil); full != nil {
			q.blocked[full] = true
			return false
		}
		if behind && !stalled {
			return false
		}
		moved = moved || !behind
		a.addLocked(forLarge, n)
		w.granted <- n
		return true
	})
	if q.timer != nil {
		q.timer.Stop()
	}
	if len(q.waiters) > 0 {
		q.timer = time.AfterFunc(queueCheckInterval, b.serve)
	}
}
