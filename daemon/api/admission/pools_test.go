// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
)

// smallMember has the limits that api gives a member of 256 MiB.
func smallMember() *Controller {
	a, l := newController(), LimitsFor(256<<20, 2)
	hub := l.Pools.Most[budget.Events] / 4
	l.Pools.Most[budget.Events] -= hub
	l.Pools.Total -= hub
	a.SetLimits(l)
	return a
}

// connectWatchers connects clients with one watcher each until one is refused.
func (a *Controller) connectWatchers(ctx context.Context, most int) (served int) {
	for ; served < most; served++ {
		from := a.user("fleet")
		a.connect(from.Peer)
		h, _, err := a.OpenCall(ctx, from, false)
		if err != nil || h.Grow(WatcherBytes+WatcherSlotBytes) != nil {
			break
		}
	}
	return served
}

func listOf(size int) func(func(int) error) (int, error) {
	return func(step func(int) error) (int, error) {
		for read := 0; read < size; read += 256 << 10 {
			if err := step(256 << 10); err != nil {
				return 0, err
			}
		}
		return size, nil
	}
}

func TestPools_LeaseRenewalFindsRoomBesideAListInAShrunkenPool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := smallMember()
		clients := a.connectWatchers(t.Context(), 2000)
		for range 200 { // these have a lease, but no watcher
			a.connect(a.user("fleet").Peer)
		}
		if _, end, err := a.OpenCall(t.Context(), a.user("fleet"), true); err != nil {
			t.Fatalf("before the list: %v", err)
		} else {
			end()
		}
		before := a.memory.Size(budget.Sessions)
		list, err := a.Read(t.Context(), a.user("apiserver"), listOf(30<<20))
		if err != nil {
			t.Fatal(err)
		}
		defer list.Adjust(nil)
		if _, _, err := a.OpenCall(t.Context(), a.user("fleet"), true); err != nil {
			t.Errorf("%d clients use %d MiB, and their pool has shrunk from %d to %d MiB; a stream of lease renewals: %v",
				clients, a.memory.Used()[budget.Sessions]>>20, before>>20, a.memory.Size(budget.Sessions)>>20, err)
		}
	})
}

func TestPools_FleetConnectsBesideOtherWork(t *testing.T) {
	for name, work := range map[string]func(*testing.T, *Controller){
		"one list of 50 MiB": func(t *testing.T, a *Controller) {
			list, err := a.Read(t.Context(), a.user("apiserver"), listOf(50<<20))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { list.Adjust(nil) })
		},
		"a burst of puts of 100 KiB": func(_ *testing.T, a *Controller) {
			for range 450 {
				_, _ = a.Admit(a.user("writer"), nil, 100<<10)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := smallMember()
				work(t, a)
				if n := a.connectWatchers(t.Context(), 800); n < 800 {
					t.Errorf("%d of 800 clients got their watcher, with %v reserved", n, a.memory.Used())
				}
			})
		})
	}
}

func TestPools_ListThatFitsIsServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := smallMember()
		for a.memory.Used()[budget.Requests] < 50<<20 { // steady writes
			_, _ = a.Admit(a.user("writer"), nil, 100<<10)
		}
		start := time.Now()
		list, err := a.Read(t.Context(), a.user("apiserver"), listOf(36<<20))
		list.Adjust(nil)
		if err != nil {
			t.Errorf("a list of 36 MiB with %d MiB idle, after %v: %v", a.memory.Size(budget.Oversize)>>20, time.Since(start), err)
		}
	})
}

func TestPools_SmallResponsesLeaveRoomForUrgentCalls(t *testing.T) {
	a := smallMember()
	agent := a.user("agent").usage.memory
	var gets []*budget.Call
	for {
		c := budget.BeginCall(t.Context(), agent, budget.Small, callBytes)
		if c == nil {
			break
		}
		gets = append(gets, c)
	}
	for _, c := range gets { // the read index arrives
		c.Hold(8 << 10)
	}
	if budget.BeginCall(t.Context(), agent, budget.Urgent, callBytes) == nil {
		t.Errorf("the responses of %d gets have taken the room for lease renewals and health checks", len(gets))
	}
}

func TestPools_OversizeClaimIsServedOrRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := smallMember()
		for a.memory.Used()[budget.Requests] < 40<<20 {
			_, _ = a.Admit(a.user("writer"), nil, 100<<10)
		}
		claim, _, _, err := a.ClaimRevision(t.Context(), a.user("watcher"), 90<<20, 90<<20, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer claim.Release()
		for range 30 { // a list a minute, which takes a second
			list, err := a.Read(t.Context(), a.user("apiserver"), listOf(40<<20))
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			list.Adjust(nil)
			for range 59 {
				time.Sleep(time.Second)
				a.CloseStalled(budget.StallTimeout)
			}
		}
		select {
		case <-claim.Granted():
		default:
			t.Error("after 30 minutes the watch stream has got neither its events nor a cancellation")
		}
	})
}

func TestConnections_ClosedGuestIsGarbage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // for a heap of timers that no other test shares
		a := newController()
		a.change(func(l *Limits) { l.Pools.Fix(budget.Sessions, 0) })
		c := a.connect(a.user("alice").Peer)
		guest := weak.Make(c)
		_ = c.Close()
		time.Sleep(time.Millisecond) // a stopped timer leaves the heap when another one is added
		runtime.GC()
		runtime.GC()
		if guest.Value() != nil {
			t.Errorf("a closed guest and its TLS buffers are still reachable, with %v reserved", a.memory.Used())
		}
	})
}

func TestReportProgress_SlowReaderOfOneLargeBufferIsNotStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := smallMember()
		from := a.user("alice")
		conn, payload := a.connect(from.Peer), make([]byte, 40<<20)
		response := ReportProgress(from, wire.Buffers{mem.NewBuffer(&payload, a.CountResponse(from, payload))}).(wire.Buffers)
		if mem.BufferSlice(response).Len() != len(payload) || a.Stats().Oversize == 0 {
			t.Fatalf("%d bytes, and %+v", mem.BufferSlice(response).Len(), a.Stats())
		}
		for _, piece := range response {
			a.CloseStalled(budget.StallTimeout)
			time.Sleep(budget.StallTimeout)
			piece.Free()
		}
		if conn.Conn.(*fakeConn).closed || a.Stats().Oversize != 0 {
			t.Errorf("closed: %t, with %+v", conn.Conn.(*fakeConn).closed, a.Stats())
		}
	})
}
