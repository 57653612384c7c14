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
// CloseStalled must be called regularly, and reports whether any claim waits.
func (b *Budget) CloseStalled(timeout time.Duration) (waiting bool) {
	starved := b.refuseStarved(2 * timeout)
	for _, p := range []Pool{Responses, Events, Oversize} {
		stalled, waiters := b.stalled(p, timeout), b.Waiting(p)
		waiting = waiting || len(waiters) > 0
		if p == Oversize || slices.ContainsFunc(append(waiters, starved...), func(w *Account) bool { return stalled[w] == nil }) {
			for _, c := range stalled {
				c.close()
			}
		}
	}
	return waiting
}

// refuseStarved refuses the oversize claims that have had their turn for that long. It returns
// the connections of the others that wait for idle memory, not for their turn.
func (b *Budget) refuseStarved(timeout time.Duration) (starved []*Account) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.used[Oversize] > 0 {
		return nil
	}
	q := &b.queues[Oversize]
	q.claims = slices.DeleteFunc(q.claims, func(c *Claim) bool {
		if c.refused = time.Since(c.since) >= timeout; c.refused {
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
