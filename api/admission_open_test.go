// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/api/recipe"
	"github.com/cleatd/cleat/state"
)

func (s *testServer) awaitNothingOpen(t *testing.T) {
	t.Helper()
	eventually(t, func() error {
		if open, events := s.admission.open.usedBytes(), s.admission.events.used.Load(); open != 0 || events != 0 {
			return fmt.Errorf("still reserved: open calls %d, events %d", open, events)
		}
		return nil
	})
}

func TestFairQuota_KeepsRoomForOtherConnectionsAndUsers(t *testing.T) {
	q := new(fairQuota)
	q.limit.Store(6400)
	fill := func(user string) *holding {
		h := &holding{quota: q, from: &caller{identity: state.Identity{Name: user}, usage: new(connUsage)}}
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
	first.close()
	first.shrink(1)
	if first.tryGrow(1); q.used != 900 {
		t.Errorf("%d are used after a holding of 4800 was closed", q.used)
	}
}

// The Helm chart's members have the least memory of all default installations.
func TestOpenCalls_LargeInstallationsFitTheDefaults(t *testing.T) {
	s := startServer(t, func(c *Config) { c.MemoryBytes = 2 << 30 / 10 * 9 })
	const watchers, streams, keyBytes = 100_000, 5000, 100
	h := s.admission.newHolding(&caller{usage: s.admission.newUsage(&s.admission.network, 1)})
	if err := h.grow(watchers*(watcherBytes+watcherSlotBytes+3*keyBytes) + streams*(openStreamBytes+1<<10)); err != nil {
		t.Error(err)
	}
	if n := s.admission.connections.limit.Load() * 7 / 8 / connBytes; n < 20_000 {
		t.Errorf("one user gets %d connections", n)
	}
}

func TestOpenCalls_WatchersBeyondTheQuotaAreRefused(t *testing.T) {
	const limit = 1 << 20
	for _, keyBytes := range []int{1, 100 << 10} {
		s := startServer(t, nil)
		s.admission.open.limit.Store(4 * limit)
		w, name := s.watchStream(t), strings.Repeat("k", keyBytes)
		created := 0
		r := w.create(key(name))
		for ; !r.Canceled && created*(keyBytes+700) < 4*limit; created++ {
			r = w.create(key(name))
		}
		if r.CancelReason != errTooManyOpen.Error() || r.WatchId != invalidWatchID {
			t.Fatalf("after %d watchers of %d bytes: %v", created, keyBytes, r)
		}
		w.stop(0)
		w.receive()
		if r := w.create(key(name)); r.Canceled {
			t.Errorf("after a cancellation: %v", r)
		}
		other := s.watchStream(t)
		if r := other.create(key("other")); r.Canceled {
			t.Errorf("another connection: %v", r)
		}
		w.cancel()
		other.cancel()
		s.awaitNothingOpen(t)
	}
}

func TestOpenCalls_StreamsContendersAndBodiesBeyondTheQuotaAreRefused(t *testing.T) {
	s := startServer(t, nil)
	s.admission.open.limit.Store(1 << 20)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	conn, large := s.dial(t), make([]byte, 200<<10)
	leaders, err := recipe.NewElectionClient(conn).Observe(ctx, &recipe.LeaderRequest{Name: large})
	if err == nil {
		_, err = leaders.Recv()
	}
	wantStatus(t, "an observer of a long name", err, errTooManyOpen)
	code, text := s.post(t, "/v3/kv/range", `{"key":"`+strings.Repeat("a", 400<<10)+`"}`)
	if code != http.StatusTooManyRequests || !strings.Contains(text, "memory-bytes") {
		t.Errorf("a large body: %d %.200s", code, text)
	}
	err = nil
	for i := 0; err == nil && i < 100; i++ {
		var renewals pb.Lease_LeaseKeepAliveClient
		if renewals, err = pb.NewLeaseClient(conn).LeaseKeepAlive(ctx); err == nil {
			_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv has the error
			_, err = renewals.Recv()
		}
	}
	wantStatus(t, "a stream", err, errTooManyOpen)
	_, err = recipe.NewLockClient(conn).Lock(ctx, &recipe.LockRequest{Name: large[:1<<10]})
	wantStatus(t, "a lock", err, errTooManyOpen)
	_, err = recipe.NewElectionClient(conn).Campaign(ctx, &recipe.CampaignRequest{Name: large[:1<<10]})
	wantStatus(t, "a campaign", err, errTooManyOpen)
	wantStatus(t, "a put", putKey(ctx, conn, "k"), nil)
	cancel()
	s.awaitNothingOpen(t)
}

func TestOpenCalls_LeasesAreRenewedWhenTheQuotaIsUsedUp(t *testing.T) {
	s := startServer(t, nil)
	s.admission.open.limit.Store(0)
	renewals, err := pb.NewLeaseClient(s.dial(t)).LeaseKeepAlive(t.Context())
	if err == nil {
		_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv has the error
		_, err = renewals.Recv()
	}
	wantStatus(t, "a renewal", err, nil)
}

func TestConnections_BeyondTheQuotaAreClosed(t *testing.T) {
	s := startServer(t, nil)
	s.admission.connections.limit.Store(4 * connBytes)
	connect := func(id state.Identity) *conn {
		near, far := net.Pipe()
		t.Cleanup(func() { _ = far.Close() })
		c := &conn{Conn: near, caller: &caller{identity: id, usage: s.admission.newUsage(&s.admission.network, 1)}}
		s.admission.addConn(c)
		return c
	}
	first := connect(state.Identity{Name: "alice"})
	for range 5 {
		connect(state.Identity{Name: "alice"})
	}
	connect(state.Identity{Root: true})
	if n := s.admission.openConns(); n != 4 {
		t.Errorf("%d connections are open, want three and the administrator's", n)
	}
	_ = first.Close()
	if used := s.admission.connections.usedBytes(); used != 2*connBytes {
		t.Errorf("%d bytes are reserved for two connections", used)
	}
}

func TestHeaders_AreLimited(t *testing.T) {
	s := startServer(t, nil)
	if err := putKey(withToken(t.Context(), strings.Repeat("x", maxRequestHeaderBytes)), s.dial(t), "k"); status.Code(err) == codes.OK {
		t.Error("a request with too much metadata was executed")
	}
}

func (a *admission) openConns() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.conns)
}
