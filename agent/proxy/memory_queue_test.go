// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// startWaiter returns a channel that has the result of await once there is one.
func startWaiter(ctx context.Context, a *account, n int) chan error {
	done := make(chan error, 1)
	go func() { done <- a.await(ctx, forLarge, n) }()
	synctest.Wait()
	return done
}

func TestBudget_LaterReadsDoNotOvertakeAWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tenant := NewBudget(smallMemory).all.open(3)
		a := tenant.open(2)
		limit := a.limit(forLarge)
		a.force(forLarge, limit/2)
		older, later := startWaiter(t.Context(), a, limit), startWaiter(t.Context(), a, limit/8)
		if len(later) > 0 {
			t.Error("a later waiter overtakes")
		}
		for _, c := range []struct {
			name         string
			memory       *account
			size         int
			read, passes bool
		}{
			{"a large read", a, limit / 8, true, false},
			{"a small read", a, smallMessageBytes, true, true},
			{"a read below the least reservation", a, limit / reservationsPerLimit, true, true},
			{"a write", a, limit / 8, false, true},
			{"a read of another connection", tenant.open(2), limit / 8, true, true},
		} {
			ctx, d := newDownload(t.Context(), c.memory, 0)
			d.isRead = func() bool { return c.read }
			for left := c.size; left > 0; left -= 16 << 10 { // frame by frame
				_ = d.charge(min(left, 16<<10), false) // it reports through ctx
			}
			if passes := ctx.Err() == nil; passes != c.passes {
				t.Errorf("%s passes: %t", c.name, passes)
			}
			d.end()
		}
		history := &historyReader{stream: &watchStream{down: newCall(t.Context(), a)}}
		if history.admit(&watchResponse{fields: make([]byte, limit/8)}) || history.wanted == 0 {
			t.Error("a reader of history does not queue")
		}
		a.give(forLarge, limit/2)
		if synctest.Wait(); len(older) != 1 || len(later) != 0 {
			t.Fatal("the older waiter is not served first")
		}
		a.give(forLarge, limit)
		if synctest.Wait(); len(later) != 1 {
			t.Error("the later waiter is not served")
		}
	})
}

func TestBudget_StalledClientDoesNotBlockTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tenant := NewBudget(smallMemory).all.open(3)
		stalled, other := tenant.open(2), tenant.open(2)
		limit := stalled.limit(forLarge)
		stalled.force(forLarge, limit)
		ctx, cancel := context.WithCancel(t.Context())
		older, later := startWaiter(ctx, tenant.open(2), limit), startWaiter(ctx, other, limit/8)
		if len(later) > 0 {
			t.Error("a later waiter overtakes at once")
		}
		time.Sleep(2 * queueStallTimeout) // of the test's own clock
		if len(older) != 0 || len(later) != 1 {
			t.Error("the waiter that fits is not served")
		}
		cancel()
		if <-older == nil || other.mustQueue(limit) {
			t.Error("a canceled waiter stays in the queue")
		}
	})
}

func TestNextReservation_LeavesRoomToGrow(t *testing.T) {
	const limit = 1600
	for size, want := range map[int]int{10: 100, 110: 220, 500: 800, 900: limit} {
		if got := nextReservation(size, limit); got != want {
			t.Errorf("%d for %d bytes, want %d", got, size, want)
		}
	}
}
