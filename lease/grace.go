// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"container/heap"
	"context"
	"math"
	"time"
)

// A fenced source refuses writes, but confirms renewals: cleat until the take-over closes it, and
// etcd until it is stopped. This cluster learns nothing of them. So the clocks of the leases that it
// inherits stand still for a grace period, in which their holders move here. The argument has four parts.
//
// No lease expires earlier than without the period. It only postpones the start of a clock.
// A renewal here restarts that clock with the whole TTL, which is later than anything that the
// source promised before. A renewal that the source confirms at t after the take-over is
// honored in full if t, plus the part of the TTL that had passed at the take-over, is within
// the period. Otherwise its holder must renew here within the period and the remaining time.
//
// A longer lease only delays the next holder of a lock, and never admits two. That delay is
// the cost, so a take-over without a fence has no period: its holders may be dead.
//
// The period is bounded. The leader records the remaining time every second, and the next one continues
// from there. The record only falls. As for every lease, time without a leader is not
// counted, and a change of leader loses the time since the last record. A deposed leader may
// still record: it has measured true time since it read a value that was not too small, so its
// value is not too small either.
//
// Only inherited leases that nobody has renewed here have it. A later grant has a higher
// index than [Grace.Inherited]. The take-over leaves each inherited lease with a checkpoint
// below its TTL, and Renew resets a checkpoint before it returns, so the next leader sees
// the renewal. The period is shorter than the time until the lease's next checkpoint.
//
// All of this happens in the keeper. The table and its commands know no grace period, so
// members of all versions apply the same; a leader of an earlier version ignores the record.

// GracePeriod is how long the clocks of inherited leases stand still after a take-over
// behind a fence.
const GracePeriod = 2 * time.Minute

// graceInterval is the time between two records of the period's remaining time.
const graceInterval = time.Second

// Grace is what is left of a grace period. The zero value means none.
type Grace struct {
	Left time.Duration
	// Inherited is the highest [Lease.Granted] at the take-over.
	Inherited uint64
}

// BeginGrace returns the grace period for a take-over of the table's leases, and the leases
// that must first be replaced, so that each has a checkpoint.
func (t *Table) BeginGrace() (g Grace, replace []Lease) {
	for _, l := range t.All() {
		g = Grace{Left: GracePeriod, Inherited: max(g.Inherited, l.Granted)}
		if !l.awaitsRenewal() {
			l.Remaining = l.TTL - 1
			replace = append(replace, l)
		}
	}
	return g, replace
}

// awaitsRenewal reports whether an inherited lease may not have been renewed here. A TTL of one
// second has no checkpoint below it, so each leader waits for a renewal of such a lease.
func (l Lease) awaitsRenewal() bool { return l.Remaining < l.TTL || l.TTL == 1 }

// graceClock measures the grace period in one leadership. Only Run uses it.
type graceClock struct {
	inherited uint64
	end       moment
	record    moment // when to record the remaining time; never once it is recorded as zero
}

func startGrace(now moment, g Grace) graceClock {
	if g.Left <= 0 {
		return graceClock{record: never}
	}
	return graceClock{inherited: g.Inherited, end: now.after(g.Left), record: now.after(min(g.Left, graceInterval))}
}

// startOf returns when the clock of a lease starts in a leadership that begins now.
func (g graceClock) startOf(now moment, l Lease) moment {
	if l.Granted <= g.inherited && l.awaitsRenewal() {
		return g.end
	}
	return now
}

// recordGrace records the remaining time of the grace period if that is due, and returns the time until
// the next record.
func (k *Keeper) recordGrace(ctx context.Context, g *graceClock) (idle time.Duration, err error) {
	if now := k.now(); g.record <= now {
		left := time.Duration(max(g.end-now, 0))
		if err := k.options.ShortenGrace(ctx, left); err != nil {
			return 0, err
		}
		g.record = now.after(min(left, graceInterval))
		if left == 0 {
			g.record = never
		}
	}
	if g.record == never {
		return math.MaxInt64, nil
	}
	return time.Duration(g.record - k.now()), nil
}

// advance moves a clock to an earlier place in the queue if a renewal has ended its grace period. No other
// renewal makes a deadline earlier. Run notices it in time, because it wakes every second
// during the period.
func (s *clocks) advance(c *clock) {
	if due := min(c.deadline, c.checkpoint); due < c.due {
		c.due = due
		heap.Fix(&s.queue, c.index)
	}
}
