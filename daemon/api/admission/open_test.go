// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/state"
)

// The Helm chart's members have the least memory of all default installations.
func TestOpenCalls_LargeInstallationsFitTheDefaults(t *testing.T) {
	a := newController()
	a.SetLimits(LimitsFor(2<<30/10*9, 2))
	const watchers, streams, keyBytes = 100_000, 5000, 100
	h := newHolding(a.user("alice").Peer)
	if err := h.Grow(watchers*(WatcherBytes+WatcherSlotBytes+3*keyBytes) + streams*(openStreamBytes+1<<10)); err != nil {
		t.Error(err)
	}
	h.Close()
	for range 13_000 {
		a.connect(a.user("alice").Peer)
	}
	if n := a.conns.Load(); n < 13_000 {
		t.Errorf("one user gets %d connections", n)
	}
}

func TestConnections_GuestStaysOnlyIfRoomBecomesFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newController()
		a.change(func(l *Limits) { l.Pools.Fix(budget.Sessions, 2*connBytes) })
		first := a.connect(a.user("alice").Peer)
		early := a.connect(a.user("alice").Peer)
		time.Sleep(time.Second)
		late := a.connect(a.user("alice").Peer)
		_ = first.Close()
		time.Sleep(guestTime)
		synctest.Wait()
		if early.Peer.Draining() || !late.Peer.Draining() || a.conns.Load() != 2 {
			t.Errorf("of %d guests, only the second must be drained", a.conns.Load())
		}
		time.Sleep(guestTime)
		synctest.Wait()
		if a.conns.Load() != 1 || a.memory.Used() != (budget.Bytes{budget.Sessions: connBytes}) {
			t.Errorf("%d connections hold %v", a.conns.Load(), a.memory.Used())
		}
	})
}

// observedConn calls a function during each write.
type observedConn struct {
	fakeConn
	writing func()
}

func (c *observedConn) Write(b []byte) (int, error) {
	c.writing()
	return len(b), nil
}

func TestConnections_WriteBuffersCountUntilTheClientHasRead(t *testing.T) {
	a := newController()
	c := a.connect(a.NetworkPeer(state.Identity{Name: "alice"}, "10.0.0.1:1"))
	c.Peer.usage.meter.Store(budget.NewServerMeter(c.Conn))
	var during int64
	c.Conn = &observedConn{writing: func() { during = a.memory.Used()[budget.Sessions] }}
	if _, err := c.Write(make([]byte, writeBufferBytes)); err != nil {
		t.Fatal(err)
	}
	if after := a.memory.Used()[budget.Sessions]; during != connBytes+largeWriteBytes || after != connBytes {
		t.Errorf("the connection counts %d bytes during the write and %d after it", during, after)
	}
}

func TestConnections_BlockedWritesDrainNoOtherConnection(t *testing.T) {
	a := newController()
	a.change(func(l *Limits) { l.Pools.Fix(budget.Sessions, 4*connBytes) })
	blocked := a.connect(a.NetworkPeer(state.Identity{Name: "alice"}, "10.0.0.1:1"))
	other := a.connect(a.NetworkPeer(state.Identity{Name: "bob"}, "10.0.0.2:1"))
	defer other.Close()
	blocked.Peer.usage.meter.Store(budget.NewServerMeter(blocked.Conn))
	blocked.Conn = &observedConn{writing: func() { other.countBuffers(recordBytes) }}
	if _, err := blocked.Write(make([]byte, writeBufferBytes)); err != nil {
		t.Fatal(err)
	}
	if other.Peer.Draining() {
		t.Error("a connection is drained because another one does not read")
	}
}

func TestConnections_GrownBuffersCountAndAreDrainedBeyondThePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newController()
		a.change(func(l *Limits) { l.Pools.Fix(budget.Sessions, 4*connBytes) })
		from := func() *Peer { return a.NetworkPeer(state.Identity{Name: "alice"}, "10.0.0.1:1") }
		first, second := a.connect(from()), a.connect(from())
		for _, c := range []*Conn{first, first, second} {
			c.countBuffers(recordBytes)
		}
		if first.Peer.Draining() || !second.Peer.Draining() {
			t.Errorf("only the second must be drained, with %v reserved", a.memory.Used())
		}
		time.Sleep(guestTime)
		synctest.Wait()
		if a.memory.Used()[budget.Sessions] != 71<<10 {
			t.Errorf("one connection holds %v", a.memory.Used())
		}
	})
}

func TestConnections_BeyondThePoolsAreClosed(t *testing.T) {
	a := newController()
	a.change(func(l *Limits) {
		l.Pools.Fix(budget.Sessions, 4*connBytes)
		l.Pools.Fix(budget.Requests, 0)
	})
	first := a.connect(a.user("alice").Peer)
	for range 5 {
		a.connect(a.user("alice").Peer)
	}
	a.connect(a.SocketPeer(state.Identity{Root: true}, 0))
	if n := a.conns.Load(); n != 4 {
		t.Errorf("%d connections are open, want three and the administrator's", n)
	}
	_ = first.Close()
	if used := a.memory.Used()[budget.Sessions]; used != 3*connBytes {
		t.Errorf("%d bytes are reserved for three connections", used)
	}
}

// Members with more memory may have granted them.
func TestLeases_LeaveRoomForConnections(t *testing.T) {
	a := newController()
	a.CountLeases(1 << 30)
	a.connect(a.user("alice").Peer)
	if a.conns.Load() != 1 || a.memory.Used()[budget.Sessions] != a.maxLeaseBytes()+connBytes {
		t.Errorf("%d connections, %v bytes", a.conns.Load(), a.memory.Used())
	}
	a.CountLeases(1)
	if a.memory.Used()[budget.Sessions] != leaseBytes+connBytes {
		t.Errorf("%v bytes after the leases have expired", a.memory.Used())
	}
}

func TestLeases_LeaveRoomForRenewalsBesideManyWatchers(t *testing.T) {
	a := newController()
	for h := newHolding(a.user("alice").Peer); h.Grow(1<<20) == nil; {
	}
	a.CountLeases(1 << 30)
	bob := a.user("bob")
	a.connect(bob.Peer)
	if _, _, err := a.OpenCall(t.Context(), bob, true); err != nil || a.conns.Load() != 1 {
		t.Errorf("%d connections; a stream of renewals: %v", a.conns.Load(), err)
	}
}

// The leaks are spread over connections, because a single one is refused earlier.
func TestSessions_LeaksOfOneUserLeaveRoomForAnother(t *testing.T) {
	const conns = 50
	everywhere := func(a *Controller, open func(*Caller) error) {
		var from []*Caller
		for range conns {
			from = append(from, a.user("noisy"))
		}
		for i := 0; open(from[i%conns]) == nil || i < conns; i++ {
		}
	}
	calls := func(urgent bool) func(*Controller) {
		return func(a *Controller) {
			everywhere(a, func(c *Caller) error {
				_, _, err := a.OpenCall(t.Context(), c, urgent)
				return err
			})
		}
	}
	leaks := map[string]func(*Controller){
		"nothing": func(*Controller) {},
		"watchers": func(a *Controller) {
			everywhere(a, func(c *Caller) error { return newHolding(c.Peer).Grow(16 << 10) })
		},
		"waiting locks":      calls(false),
		"keep-alive streams": calls(true),
		"clients with a keep-alive stream": func(a *Controller) {
			for range 5000 {
				from := &Caller{Peer: a.NetworkPeer(a.user("noisy").Identity, "10.0.0.2:1")}
				from.usage.memory.Take(budget.Sessions, budget.Small, connBytes)
				_, _, _ = a.OpenCall(t.Context(), from, true) // the leak goes on after refusals
			}
		},
		"leases": func(a *Controller) {
			for n := int(a.leases.Held()[budget.Sessions] / leaseBytes); n <= a.leaseRoom(); n += 1024 {
				a.CountLeases(n)
			}
		},
	}
	for first := range leaks {
		for second := range leaks {
			for third := range leaks {
				a := newController()
				a.SetLimits(LimitsFor(256<<20, 2))
				for _, kind := range []string{first, second, third} {
					leaks[kind](a)
				}
				if err := a.openApplication(t); err != nil {
					t.Errorf("after leaks of %s, %s and %s: %v", first, second, third, err)
				}
			}
		}
	}
}

// openApplication opens what an application needs: a connection that sends large requests, a stream of
// renewals, ten other streams or waiting locks, and 250 watchers.
func (a *Controller) openApplication(t *testing.T) error {
	from := &Caller{Peer: a.NetworkPeer(a.user("quiet").Identity, "10.0.0.1:1")}
	c := a.connect(from.Peer)
	defer c.Close()
	c.countBuffers(recordBytes)
	if from.usage.memory.Held()[budget.Sessions] < connBytes || from.Draining() {
		return errors.New("the connection is a guest, or drained")
	}
	for i := range 11 {
		if _, _, err := a.OpenCall(t.Context(), from, i == 0); err != nil {
			return fmt.Errorf("stream %d: %w", i, err)
		}
	}
	return newHolding(from.Peer).Grow(250 * (WatcherBytes + WatcherSlotBytes + 3*128))
}
