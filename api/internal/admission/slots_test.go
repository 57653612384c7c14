// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
)

// oneSlot returns slots with a single one, and n connections.
func oneSlot(n int) (*slots, []*connUsage) {
	t := newSlots(1)
	all := make([]*connUsage, n)
	for i := range all {
		all[i] = &connUsage{copies: 1, onRelease: t.recheck}
		all[i].large.shared = newQuota(100)
	}
	return t, all
}

// A connection's requests wait behind one another, not before those of others.
func TestSlots_ServeConnectionsInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots, conns := oneSlot(3)
		if !slots.tryAcquire(conns[0]) || slots.tryAcquire(conns[1]) {
			t.Fatal("there should be one slot")
		}
		var order []int
		var group sync.WaitGroup
		for _, i := range []int{0, 0, 0, 0, 1, 2, 1} {
			group.Go(func() {
				if err := slots.acquire(t.Context(), conns[i]); err != nil {
					t.Error(err)
				}
				order = append(order, i) // only the slot's owner gets here
				slots.release()
			})
			synctest.Wait() // keeps the order of the requests
		}
		slots.release()
		group.Wait()
		if want := []int{0, 1, 2, 0, 1, 0, 0}; !slices.Equal(order, want) {
			t.Errorf("served %v, want %v", order, want)
		}
		if slots.free != 1 || len(slots.queues) != 0 || len(slots.byConn) != 0 || slots.waiting.Load() != 0 {
			t.Errorf("not everything was released: %+v", slots)
		}
	})
}

func TestSlots_SkipConnectionsOverTheirLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots, conns := oneSlot(2)
		if !conns[0].large.tryAcquire(60) || slots.tryAcquire(conns[0]) {
			t.Fatal("a connection over its limit got a slot")
		}
		served := make(chan int, 2)
		for i := range conns {
			go func() {
				if err := slots.acquire(t.Context(), conns[i]); err != nil {
					t.Error(err)
				}
				served <- i
				slots.release()
			}()
			synctest.Wait()
		}
		if first := <-served; first != 1 {
			t.Errorf("connection %d was served first, although it is over its limit", first)
		}
		synctest.Wait()
		if len(served) != 0 {
			t.Error("the connection was served before it released memory")
		}
		conns[0].large.release(20)
		conns[0].released()
		if next := <-served; next != 0 {
			t.Errorf("connection %d was served, want 0", next)
		}
	})
}

func TestSlots_CancelledWaitLosesNoSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots, conns := oneSlot(1)
		slots.tryAcquire(conns[0])
		cause := errors.New("gone")
		ctx, cancel := context.WithCancelCause(t.Context())
		left := make(chan error)
		go func() { left <- slots.acquire(ctx, conns[0]) }()
		synctest.Wait()
		cancel(cause)
		if err := <-left; !errors.Is(err, cause) {
			t.Errorf("got %v", err)
		}
		if slots.waiting.Load() != 0 {
			t.Error("a request is still waiting")
		}
		// The slot is granted while the wait is being canceled.
		granted, err := slots.enqueue(conns[0])
		if err != nil {
			t.Fatal(err)
		}
		slots.release()
		<-granted
		if slots.dequeue(conns[0], granted) {
			t.Error("dequeue returned true for a granted slot")
		}
		slots.release()
		if !slots.tryAcquire(conns[0]) {
			t.Error("a slot was lost")
		}
	})
}

func TestSlots_QueueIsLimitedPerConnection(t *testing.T) {
	slots, conns := oneSlot(1)
	slots.tryAcquire(conns[0])
	for range maxWaitingPerConn {
		if _, err := slots.enqueue(conns[0]); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := slots.enqueue(conns[0]); !errors.Is(err, errQueueFull) {
		t.Errorf("got %v", err)
	}
}
