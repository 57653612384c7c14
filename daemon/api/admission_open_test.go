// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/listener"
	"github.com/cleatd/cleat/daemon/api/recipe"
)

func (s *testServer) awaitNothingOpen(t *testing.T) {
	t.Helper()
	eventually(t, func() error {
		if open, events := s.admission.Stats().Open, s.admission.Stats().Events; open != 0 || events != 0 {
			return fmt.Errorf("still reserved: open calls %d, events %d", open, events)
		}
		return nil
	})
}

func TestOpenCalls_WatchersBeyondTheQuotaAreRefused(t *testing.T) {
	const limit = 1 << 20
	for _, keyBytes := range []int{1, 100 << 10} {
		s := startServer(t, nil)
		s.resize(budget.Sessions, 4*limit)
		w, name := s.watchStream(t), strings.Repeat("k", keyBytes)
		created := 0
		r := w.create(key(name))
		for ; !r.Canceled && created*(keyBytes+700) < 4*limit; created++ {
			r = w.create(key(name))
		}
		if r.CancelReason != admission.ErrTooManyOpen.Error() || r.WatchId != invalidWatchID {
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
	s.resize(budget.Sessions, 1<<20)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	conn, large := s.dial(t), make([]byte, 200<<10)
	leaders, err := recipe.NewElectionClient(conn).Observe(ctx, &recipe.LeaderRequest{Name: large})
	if err == nil {
		_, err = leaders.Recv()
	}
	wantStatus(t, "an observer of a long name", err, admission.ErrTooManyOpen)
	code, text := s.post(t, "/v3/kv/range", `{"key":"`+strings.Repeat("a", 400<<10)+`"}`)
	if code != http.StatusTooManyRequests || !strings.Contains(text, "memory-bytes") {
		t.Errorf("a large body: %d %.200s", code, text)
	}
	s.resize(budget.Requests, 4<<20) // it takes the renewals that the sessions have no room for
	err = nil
	for i := 0; err == nil && i < 200; i++ {
		var renewals pb.Lease_LeaseKeepAliveClient
		renewals, err = pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
		if err == nil {
			_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv has the error
			_, err = renewals.Recv()
		}
	}
	wantStatus(t, "a stream", err, admission.ErrTooManyOpen)
	_, err = recipe.NewLockClient(conn).Lock(ctx, &recipe.LockRequest{Name: large[:1<<10]})
	wantStatus(t, "a lock", err, admission.ErrTooManyOpen)
	_, err = recipe.NewElectionClient(conn).Campaign(ctx, &recipe.CampaignRequest{Name: large[:1<<10]})
	wantStatus(t, "a campaign", err, admission.ErrTooManyOpen)
	wantStatus(t, "a put", putKey(ctx, conn, "k"), nil)
	cancel()
	s.awaitNothingOpen(t)
}

// The flood comes from the same connection.
func TestAdmission_RenewalsAndHealthChecksPassFullPools(t *testing.T) {
	s := startServer(t, nil)
	s.resize(budget.Sessions, 4<<20)
	s.resize(budget.Requests, 1<<20)
	conn, ctx := s.dial(t), t.Context()
	for err := error(nil); err == nil; {
		w := watchOn(t, conn)
		_ = w.stream.Send(watchCreate(key("k"))) // Recv has the error
		_, err = w.stream.Recv()
	}
	for putKey(ctx, conn, "k") == nil {
		if _, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, pb.KV_Range_FullMethodName); err != nil {
			t.Fatal(err)
		}
	}
	renewals, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
	for i := 0; err == nil && i < 1000; i++ {
		err = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1})
	}
	for i := 0; err == nil && i < 1000; i++ {
		_, err = renewals.Recv()
	}
	wantStatus(t, "renewals", err, nil)
	_, err = healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{})
	wantStatus(t, "a health check", err, nil)
}

func TestHeaders_AreLimited(t *testing.T) {
	s := startServer(t, nil)
	if err := putKey(withToken(t.Context(), strings.Repeat("x", listener.MaxHeaderBytes)), s.dial(t), "k"); status.Code(err) == codes.OK {
		t.Error("a request with too much metadata was executed")
	}
}
