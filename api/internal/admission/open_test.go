// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"net"
	"testing"

	"github.com/cleatd/cleat/state"
)

func TestFairQuota_KeepsRoomForOtherConnectionsAndUsers(t *testing.T) {
	q := new(fairQuota)
	q.limit.Store(6400)
	fill := func(user string) *Holding {
		h := &Holding{quota: q, from: &Peer{Identity: state.Identity{Name: user}, usage: new(connUsage)}}
		for h.tryGrow(1) {
		}
		return h
	}
	first := fill("alice")
	if second := fill("alice"); first.bytes != 4800 || second.bytes != 100 {
		t.Errorf("two connections hold %d and %d", first.bytes, second.bytes)
	}
	for fill("alice").bytes > 0 {
	}
	if q.used != 5600 || fill("bob").bytes != 100 {
		t.Errorf("one user has left no room for another: %d are used", q.used)
	}
	first.Close()
	first.Shrink(1)
	if first.tryGrow(1); q.used != 900 {
		t.Errorf("%d are used after a holding of 4800 was closed", q.used)
	}
}

// The Helm chart's members have the least memory of all default installations.
func TestOpenCalls_LargeInstallationsFitTheDefaults(t *testing.T) {
	a := newController()
	a.SetLimits(LimitsFor(2<<30/10*9, 2))
	const watchers, streams, keyBytes = 100_000, 5000, 100
	h := a.newHolding(&Peer{usage: a.newUsage(&a.network, 1)})
	if err := h.Grow(watchers*(WatcherBytes+WatcherSlotBytes+3*keyBytes) + streams*(openStreamBytes+1<<10)); err != nil {
		t.Error(err)
	}
	if n := a.connections.limit.Load() * 7 / 8 / connBytes; n < 20_000 {
		t.Errorf("one user gets %d connections", n)
	}
}

func TestConnections_BeyondTheQuotaAreClosed(t *testing.T) {
	a := newController()
	a.connections.limit.Store(4 * connBytes)
	connect := func(id state.Identity) *Conn {
		near, far := net.Pipe()
		t.Cleanup(func() { _ = far.Close() })
		c := &Conn{Conn: near, Peer: &Peer{Identity: id, usage: a.newUsage(&a.network, 1)}}
		a.AddConn(c)
		return c
	}
	first := connect(state.Identity{Name: "alice"})
	for range 5 {
		connect(state.Identity{Name: "alice"})
	}
	connect(state.Identity{Root: true})
	if n := len(a.conns); n != 4 {
		t.Errorf("%d connections are open, want three and the administrator's", n)
	}
	_ = first.Close()
	if used := a.connections.usedBytes(); used != 2*connBytes {
		t.Errorf("%d bytes are reserved for two connections", used)
	}
}
