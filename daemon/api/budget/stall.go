// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"slices"
	"time"
)

// StallTimeout is how long a client may read nothing of the memory that others wait for.
const StallTimeout = time.Minute

// client is a connection whose client may stop reading.
type client struct {
	close func()
	since [len(Bytes{})]time.Time // of its last progress; zero while it holds nothing of a pool
}

// OnStall lets CloseStalled call closeConn, which must close a client's connection and this,
// its account.
func (a *Account) OnStall(closeConn func()) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	if !a.closed {
		a.budget.clients[a] = &client{close: closeConn}
	}
}

// Progress records that a client reads what its connection holds of a pool. It takes no lock.
func (a *Account) Progress(p Pool) { a.conn.progressed[p].Store(true) }

// CloseStalled is the last resort against clients that hold memory and do not read. It closes
// the connections that have made no progress for that long, if a claim of another connection
// waits for their pool. The holder of the oversize pool shrinks all pools, and its claims need
// the memory of all, so it is closed in any case, and so is whoever keeps such a claim waiting.
// If that has not helped after twice the timeout, the claim is refused.
//
// CloseStalled must be called regularly, and reports whether memory is scarce: a claim waits,
// or the oversize pool is in use.
func (b *Budget) CloseStalled(timeout time.Duration) (scarce bool) {
	starved, scarce := b.refuseStarved(2*timeout), b.Used()[Oversize] > 0
	for _, p := range []Pool{Responses, Events, Oversize} {
		stalled, waiters := b.stalled(p, timeout), b.Waiting(p)
		scarce = scarce || len(waiters) > 0
		if p == Oversize || slices.ContainsFunc(append(waiters, starved...), func(w *Account) bool { return stalled[w] == nil }) {
			for _, c := range stalled {
				c.close()
			}
		}
	}
	return scarce
}

// refuseStarved visits the oversize claims that wait for idle memory, not just for their turn. It
// refuses those that have waited for that long, and returns the connections of the others.
func (b *Budget) refuseStarved(timeout time.Duration) (starved []*Account) {
	b.mu.Lock()
	defer b.mu.Unlock()
	q := &b.queues[Oversize]
	q.claims = slices.DeleteFunc(q.claims, func(c *Claim) bool {
		if c.bytes <= b.sizeLocked(Oversize) {
			return false
		}
		c.refused = time.Since(c.since) >= timeout
		if c.refused {
			close(c.granted)
		} else {
			starved = append(starved, c.account.conn)
		}
		return c.refused
	})
	return starved
}

func (b *Budget) stalled(p Pool, timeout time.Duration) map[*Account]*client {
	stalled, now := make(map[*Account]*client), time.Now()
	b.mu.Lock()
	defer b.mu.Unlock()
	for a, c := range b.clients {
		if a.held[p] == 0 {
			c.since[p] = time.Time{}
			continue
		}
		if a.progressed[p].Swap(false) || c.since[p].IsZero() {
			c.since[p] = now
		}
		if now.Sub(c.since[p]) >= timeout {
			stalled[a] = c
		}
	}
	return stalled
}
