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

// CloseStalled is the last resort when claims wait for memory that clients hold and do not
// read. It closes the connections that have made no progress for that long, unless only
// they wait. It must be called regularly, and reports whether any claim waits.
func (b *Budget) CloseStalled(timeout time.Duration) (waiting bool) {
	for _, p := range []Pool{Responses, Events} {
		stalled, waiters := b.stalled(p, timeout), b.Waiting(p)
		waiting = waiting || len(waiters) > 0
		if slices.ContainsFunc(waiters, func(w *Account) bool { return stalled[w] == nil }) {
			for _, c := range stalled {
				c.close()
			}
		}
	}
	return waiting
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
