// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/api/recipe"
	"github.com/cleatd/cleat/internal/budget"
)

// awaitNoRequests waits until gRPC has nothing left of any unary call.
func (s *testServer) awaitNoRequests(t *testing.T) {
	t.Helper()
	eventually(t, func() error {
		if used := s.admission.Stats().Requests; used != 0 {
			return fmt.Errorf("%d bytes of requests are reserved", used)
		}
		return nil
	})
}

func TestCalls_LargeRequestIsRefusedAlone(t *testing.T) {
	s := smallServer{startServer(t, nil)}
	s.resize(budget.Requests, 1<<20)
	conn := s.dial(t)
	w := watchOn(t, conn)
	w.create(key("k"))
	_, err := pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 1<<20)})
	wantStatus(t, "a put that does not fit", err, rpctypes.ErrGRPCRequestTooManyRequests)
	_, err = pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 3<<20)})
	if err == nil || !strings.Contains(err.Error(), "larger than max") {
		t.Errorf("a put that is too large: %v", err)
	}
	put(t, pb.NewKVClient(conn), "k", []byte("v"))
	w.want(0, "PUT k=v")
	s.awaitNoRequests(t) // also those that only the server has ended
}

func TestCalls_WithoutTheirRequestCount(t *testing.T) {
	s := startServer(t, nil)
	s.resize(budget.Requests, 1<<20)
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "x", strings.Repeat("x", 50<<10)))
	defer cancel()
	conn := s.dial(t)
	for range 20 {
		if _, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, pb.KV_Range_FullMethodName); err != nil {
			t.Fatal(err)
		}
	}
	wantStatus(t, "a put", putKey(ctx, conn, "k"), rpctypes.ErrGRPCRequestTooManyRequests)
	wantStatus(t, "a put of another connection", putKey(t.Context(), s.dial(t), "k"), nil)
	w := watchOn(t, conn)
	if r := w.create(key("k")); r.Canceled {
		t.Errorf("a watch: %v", r)
	}
	cancel()
	s.awaitNoRequests(t)
}

func TestCalls_UnsentResponsesCount(t *testing.T) {
	s := smallServer{startServer(t, nil)}
	s.put(t, "e/1", strings.Repeat("v", 500<<10))
	s.resize(budget.Responses, 1<<20)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	conn, request := s.dialNarrow(t), &recipe.LeaderRequest{Name: []byte("e")}
	unread, err := conn.NewStream(ctx, &grpc.StreamDesc{}, "/"+electionService+"/Leader")
	if err != nil || unread.SendMsg(request) != nil {
		t.Fatal(err)
	}
	if _, err := unread.Header(); err != nil {
		t.Fatal(err)
	}
	_, err = recipe.NewElectionClient(conn).Leader(ctx, request)
	wantStatus(t, "a second call", err, rpctypes.ErrGRPCRequestTooManyRequests)
	cancel()
	s.expectReleased(t)
}

// The sender is blocked, because the client reads slowly.
func TestCalls_UnreadRequestsCountByTheirSize(t *testing.T) {
	s := startSmall(t, 64<<20)
	s.resize(budget.Sessions, 1<<20)
	w := watchOn(t, s.dialNarrow(t))
	w.create(watchOfList())
	refused := watchCreate(&pb.WatchCreateRequest{Key: make([]byte, 1<<10), StartRevision: -1})
	eventually(t, func() error {
		if w.send(refused); s.admission.Stats().Events == 0 {
			return errors.New("no response is unsent")
		}
		return nil
	})
	for range 100 {
		w.send(refused)
	}
	eventually(t, func() error {
		if used := s.admission.Stats().Requests; used == 0 || used > 1<<20 {
			return fmt.Errorf("%d bytes are counted", used)
		}
		return nil
	})
	s.resize(budget.Requests, 0)
	_ = w.stream.Send(refused) // the connection may be closed already
	eventually(t, func() error {
		if !s.shed(t, "partial_requests") {
			return errors.New("the connection is open")
		}
		return nil
	})
	s.awaitNothingOpen(t)
}

// gzip makes a small request longer than the size that its handler sees.
func TestCalls_CompressedRequestsLeaveNothingCounted(t *testing.T) {
	for _, offered := range [][]string{{"h2"}, {"h2", "http/1.1"}} {
		ours, s := newAuthority(t), startServer(t, nil)
		config := ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))
		config.NextProtos = offered
		conn := clientOver(t, startTLS(t, s, ours.serverConfig(t)), config).ActiveConnection()
		renewals, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context(), grpc.UseCompressor(gzip.Name))
		if err != nil {
			t.Fatal(err)
		}
		countedAfter := func(requests int) int64 {
			for range requests {
				_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv has the error
				if _, err := renewals.Recv(); err != nil {
					t.Fatal(err)
				}
			}
			return s.admission.Stats().Open + s.admission.Stats().Requests
		}
		if first, later := countedAfter(1), countedAfter(500); later != first {
			t.Errorf("offered %q: %d bytes are counted after one renewal, and %d later", offered, first, later)
		}
	}
}
