// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/stats"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/internal/state"
)

func watchOfList() *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: []byte("list/"), RangeEnd: []byte("list0"), StartRevision: 1}
}

// readList returns when a watcher of watchOfList has received all keys.
func (w *testWatch) readList() {
	w.t.Helper()
	for seen := 0; seen < listKeys; {
		seen += len(w.receive().Events)
	}
}

func watchOn(t *testing.T, conn *grpc.ClientConn) *testWatch {
	t.Helper()
	stream, err := pb.NewWatchClient(conn).Watch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return &testWatch{t: t, stream: stream}
}

func (s *testServer) awaitWaitingClaims(t *testing.T, least int) {
	t.Helper()
	eventually(t, func() error {
		if s.admission.Stats().WaitingClaims < least {
			return errors.New("too few streams wait")
		}
		return nil
	})
}

// An agent has all its applications on one connection.
func TestWatchResponses_StalledStreamsDoNotDelayOthersOfTheirConnection(t *testing.T) {
	s := startSmall(t, 128<<20)
	conn := s.dialNarrow(t)
	for range 32 {
		watchOn(t, conn).create(watchOfList())
	}
	s.awaitWaitingClaims(t, 8)
	s.admission.CloseStalled(0)
	live := watchOn(t, conn)
	live.create(key("k"))
	s.put(t, "k", strings.Repeat("v", 100<<10))
	live.receive()
	reader := s.watchStream(t)
	reader.create(watchOfList())
	reader.readList()
}

func TestWatchResponses_StalledConnectionsAreClosedWhenOthersStarve(t *testing.T) {
	s := startSmall(t, 64<<20)
	for range 32 {
		watchOn(t, s.dialNarrow(t)).create(watchOfList())
	}
	s.awaitWaitingClaims(t, 1)
	if used, limit := s.admission.Stats().Events, s.admission.Limits().Pools.Most[budget.Events]; used > limit {
		t.Errorf("%d bytes are used, the limit is %d", used, limit)
	}
	s.admission.CloseStalled(time.Hour)
	if s.shed(t, "stalled") {
		t.Error("a connection was closed early")
	}
	s.admission.CloseStalled(0)
	if !s.shed(t, "stalled") {
		t.Error("no connection was closed")
	}
}

// gRPC does not report that it has sent a tiny buffer.
func TestWatchResponses_UnreadFragmentsCountIfTheLastIsTiny(t *testing.T) {
	const valueBytes = 1400 << 10 // with the previous value, an event fills a fragment
	s := smallServer{startServer(t, nil)}
	large := putKeyOp("k1")
	large.GetRequestPut().Value = make([]byte, valueBytes)
	for range 2 {
		s.apply(t, state.TxnCommand(state.Identity{}, &pb.TxnRequest{Success: []*pb.RequestOp{large, putKeyOp("k2")}}))
	}
	w := watchOn(t, s.dialNarrow(t))
	w.create(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), StartRevision: s.store.Revision(), PrevKv: true, Fragment: true})
	eventually(t, func() error {
		if _, text := s.get(t, "/metrics"); !strings.Contains(text, `grpc_server_msg_sent_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"} 2`) {
			return errors.New("gRPC has not queued the first fragment")
		}
		return nil
	})
	if used := s.admission.Stats().Events; used < 2*valueBytes {
		t.Errorf("%d bytes are counted", used)
	}
	if first, last := w.receive(), w.receive(); !first.Fragment || last.Fragment || len(last.Events) != 1 {
		t.Errorf("got fragments of %d and %d events", len(first.Events), len(last.Events))
	}
	eventually(t, func() error {
		if used := s.admission.Stats().Events; used != 0 {
			return fmt.Errorf("%d bytes are counted after the last fragment", used)
		}
		return nil
	})
}

func TestWatchResponses_SmallOnesAndRequestsPassAFullQuota(t *testing.T) {
	s := startSmall(t, 64<<20)
	s.put(t, "k", "v")
	s.resize(budget.Events, 0)
	w := s.watchStream(t)
	w.create(watchOfList())
	s.awaitWaitingClaims(t, 1)
	w.stop(0)
	if r := w.receive(); !r.Canceled {
		t.Fatalf("got %v, want the cancellation", r)
	}
	w.create(&pb.WatchCreateRequest{Key: []byte("k"), StartRevision: 1})
	w.want(1, "PUT k=v")
	w.create(watchOfList())
	s.awaitWaitingClaims(t, 1)
	s.resize(budget.Events, 32<<20)
	w.readList()
	w.cancel()
	s.awaitNothingOpen(t)
}

// A progress request that is ahead of the events in the stream's queue must not make
// the stream give up the memory that it has waited for.
func TestWatchResponses_ProgressRequestKeepsTheClaim(t *testing.T) {
	const size = 128 << 10 // of each claim; one fits while at most five others are granted
	s := startSmall(t, 64<<20)
	s.put(t, "k", strings.Repeat("v", 100<<10))
	take := func() *budget.Claim {
		c, _ := s.admission.Claim(&s.callFrom(t, state.Identity{Root: true}).Caller, size, nil)
		return c
	}
	var others []*budget.Claim
	for range 6 {
		others = append(others, take())
	}
	s.resize(budget.Events, 0)
	w := s.watchStream(t)
	w.create(&pb.WatchCreateRequest{Key: []byte("k"), StartRevision: 1})
	s.awaitWaitingClaims(t, 1)
	w.requestProgress()
	w.create(key("other"))
	// The claim of an empty quota is too small, so the events go back, behind the request.
	s.resize(budget.Events, 8*size)
	s.awaitWaitingClaims(t, 1)
	take() // gets the memory if the stream gives it up
	others[0].Release()
	if r := w.receive(); len(r.Events) != 1 {
		t.Errorf("got %v, want the event", r)
	}
}

// gRPC would free a response's memory early, and keep a compressed copy.
func TestResponses_AreNotCompressed(t *testing.T) {
	s := startServer(t, nil)
	s.put(t, "k", strings.Repeat("v", 100<<10))
	var received receivedBytes
	kv := pb.NewKVClient(s.dial(t, grpc.WithStatsHandler(&received)))
	if _, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("k")}, grpc.UseCompressor(gzip.Name)); err != nil || received.Load() < 100<<10 {
		t.Errorf("%d bytes were received: %v", received.Load(), err)
	}
}

type receivedBytes struct{ atomic.Int64 }

func (*receivedBytes) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (*receivedBytes) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (*receivedBytes) HandleConn(context.Context, stats.ConnStats)                       {}
func (b *receivedBytes) HandleRPC(_ context.Context, s stats.RPCStats) {
	if in, ok := s.(*stats.InPayload); ok {
		b.Add(int64(in.WireLength))
	}
}

func TestObserve_LargeValuesWaitForMemory(t *testing.T) {
	s := startServer(t, nil)
	large := strings.Repeat("v", 100<<10)
	s.put(t, "e/1", "0"+large)
	s.resize(budget.Events, 0)
	leaders, err := recipe.NewElectionClient(s.dial(t)).Observe(t.Context(), &recipe.LeaderRequest{Name: []byte("e")})
	if err != nil {
		t.Fatal(err)
	}
	for _, values := range []string{"0", "123"} {
		if values != "0" {
			s.resize(budget.Events, 0)
			for _, v := range values {
				s.put(t, "e/1", string(v)+large)
			}
		}
		s.awaitWaitingClaims(t, 1)
		s.resize(budget.Events, 32<<20)
		for _, v := range values {
			if r, err := leaders.Recv(); err != nil || string(r.Kv.Value) != string(v)+large {
				t.Fatalf("got %.1s, %v, want %c", r.GetKv().GetValue(), err, v)
			}
		}
	}
}

func TestWatchResponses_InTheGatewayCount(t *testing.T) {
	s := startServer(t, nil)
	s.put(t, "k", strings.Repeat("v", 1<<20))
	const create = `{"create_request":{"key":"aw==","start_revision":1}}`
	response, err := s.web(t).Post("http://cleat/v3/watch", "application/json", strings.NewReader(create))
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, func() error {
		if used := s.admission.Stats().Events; used < 4<<20 || s.admission.Stats().Responses != 0 {
			return fmt.Errorf("%d bytes are counted", used)
		}
		return nil
	})
	if _, err := io.CopyN(io.Discard, response.Body, 1<<20); err != nil {
		t.Error(err)
	}
	_ = response.Body.Close()
	s.awaitNothingOpen(t)

	conn, _, err := open(t, s.dialer(), "ws://cleat/v3/watch", http.Header{})
	if err != nil {
		t.Fatal(err)
	}
	sendText(t, conn, create)
	expectMessage(t, conn, `"created":true`)
	expectMessage(t, conn, `dg=="}}]}}`)
}
