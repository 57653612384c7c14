// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/internal/budget"
)

// stall follows whether a client reads what its connection holds of one pool.
type stall struct {
	progressed atomic.Bool // since the last check
	since      time.Time   // zero while the connection holds nothing; under Controller.mu
}

func (s *stall) progress() { s.progressed.Store(true) }

// check reports whether memory was held without progress for that long.
func (s *stall) check(held int64, now time.Time, timeout time.Duration) bool {
	if held == 0 {
		s.since = time.Time{}
		return false
	}
	if s.progressed.Swap(false) || s.since.IsZero() {
		s.since = now
	}
	return now.Sub(s.since) >= timeout
}

// CloseStalled is the last resort when clients wait for memory that others hold and do not
// read. It closes the connections that have made no progress for that long, unless only
// they wait. It must be called regularly, and reports whether anybody waits.
func (a *Controller) CloseStalled(timeout time.Duration) (waiting bool) {
	for _, pool := range []budget.Pool{budget.Responses, budget.Events} {
		stalled, waiters := a.stalledConns(pool, timeout), a.memory.Waiting(pool)
		waiting = waiting || len(waiters) > 0
		if !slices.ContainsFunc(waiters, func(w *budget.Account) bool { return stalled[w] == nil }) {
			continue
		}
		for _, c := range stalled {
			a.shed.count(shedStalled)
			_ = c.Close() // its client reconnects
		}
	}
	return waiting
}

// stalledConns leaves out the gateway's own connections, which stand for many clients. What
// those do not read counts for their HTTP connections.
func (a *Controller) stalledConns(pool budget.Pool, timeout time.Duration) map[*budget.Account]*Conn {
	stalled, now := make(map[*budget.Account]*Conn), time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	for c := range a.conns {
		if u := c.Peer.usage; !c.Peer.gateway && u.stalls[pool].check(u.memory.Held()[pool], now, timeout) {
			stalled[u.memory] = c
		}
	}
	return stalled
}
