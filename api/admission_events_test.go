// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/stats"

	"github.com/cleatd/cleat/api/recipe"
	"github.com/cleatd/cleat/state"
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
		q := &s.admission.events
		q.mu.Lock()
		defer q.mu.Unlock()
		if len(q.waiting) < least {
			return errors.New("too few streams wait")
		}
		return nil
	})
}

// An agent has all its applications on one connection.
func TestWatchResponses_StalledStreamsDoNotDelayOthersOfTheirConnection(t *testing.T) {
	s := startSmall(t, 64<<20)
	conn := s.dialNarrow(t)
	for range 32 {
		watchOn(t, conn).create(watchOfList())
	}
	s.awaitWaitingClaims(t, 8)
	s.admission.closeStalledWatchers(0)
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
	if used, limit := s.admission.events.used.Load(), s.admission.events.limit.Load(); used > limit {
		t.Errorf("%d bytes are used, the limit is %d", used, limit)
	}
	if s.admission.closeStalledWatchers(time.Hour); s.shed(t, shedStalled) {
		t.Error("a connection was closed early")
	}
	if s.admission.closeStalledWatchers(0); !s.shed(t, shedStalled) {
		t.Error("no connection was closed")
	}
}

func TestWatchResponses_SmallOnesAndRequestsPassAFullQuota(t *testing.T) {
	s := startSmall(t, 64<<20)
	s.put(t, "k", "v")
	s.admission.events.resize(0)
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
	s.admission.events.resize(32 << 20)
	w.readList()
	w.cancel()
	s.awaitNothingOpen(t)
}

// A progress request that is ahead of the events in the stream's queue must not make
// the stream give up the memory that it has waited for.
func TestWatchResponses_ProgressRequestKeepsTheClaim(t *testing.T) {
	s := startSmall(t, 64<<20)
	s.put(t, "k", strings.Repeat("v", 100<<10))
	s.admission.events.resize(0)
	w := s.watchStream(t)
	w.create(&pb.WatchCreateRequest{Key: []byte("k"), StartRevision: 1})
	s.awaitWaitingClaims(t, 1)
	w.requestProgress()
	w.create(key("other"))
	grant := func(most int64) { // the limit stays 0, so nothing else gets memory
		s.awaitWaitingClaims(t, 1)
		q := &s.admission.events
		q.mu.Lock()
		defer q.mu.Unlock()
		q.waiting[0].bytes = most
		q.grantLocked(q.waiting[0])
		q.waiting = nil
	}
	grant(-1) // too little: the events go back, behind the request
	grant(0)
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

func TestEventQuota_KeepsRoomForOtherUsers(t *testing.T) {
	a := startServer(t, nil).admission
	claim := func(user string) bool {
		_, granted := a.events.claim(&caller{identity: state.Identity{Name: user}, usage: a.newUsage(&a.network, 1)}, 2<<20, nil)
		return granted
	}
	for claim("alice") {
	}
	if !claim("bob") {
		t.Error("one user has left no room for another")
	}
}

func TestCloseStalledWatchers_SparesReadersAndTheGateway(t *testing.T) {
	a := startServer(t, nil).admission
	connect := func(gateway bool) *conn {
		c := &conn{Conn: new(fakeConn), caller: &caller{usage: a.newUsage(&a.network, 1), gateway: gateway}}
		a.addConn(c)
		for range 3 {
			a.events.force(c.caller, 1<<30)
		}
		c.caller.usage.events.progress.Store(0)
		return c
	}
	reader, gateway, stalled := connect(false), connect(true), connect(false)
	if _, err := reader.Write([]byte{0}); err != nil {
		t.Fatal(err)
	}
	a.events.claim(&caller{usage: a.newUsage(&a.network, 1)}, 1<<20, nil)
	a.closeStalledWatchers(time.Hour)
	for _, c := range []*conn{reader, gateway, stalled} {
		if closed := c.Conn.(*fakeConn).closed; closed != (c == stalled) {
			t.Errorf("closed: %t; reader: %t, gateway: %t", closed, c == reader, c == gateway)
		}
	}
}

// fakeConn accepts every write.
type fakeConn struct {
	net.Conn
	closed bool
}

func (c *fakeConn) Write(b []byte) (int, error) { return len(b), nil }
func (c *fakeConn) Close() error                { c.closed = true; return nil }

func TestObserve_LargeValuesWaitForMemory(t *testing.T) {
	s := startServer(t, nil)
	large := strings.Repeat("v", 100<<10)
	s.put(t, "e/1", "0"+large)
	s.admission.events.resize(0)
	leaders, err := recipe.NewElectionClient(s.dial(t)).Observe(t.Context(), &recipe.LeaderRequest{Name: []byte("e")})
	if err != nil {
		t.Fatal(err)
	}
	for _, values := range []string{"0", "123"} {
		if values != "0" {
			s.admission.events.resize(0)
			for _, v := range values {
				s.put(t, "e/1", string(v)+large)
			}
		}
		s.awaitWaitingClaims(t, 1)
		s.admission.events.resize(32 << 20)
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
	reply, err := s.web(t).Post("http://cleat/v3/watch", "application/json", strings.NewReader(create))
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, func() error {
		if used := s.admission.events.used.Load(); used < (gatewayCopies-1)<<20 || s.admission.large.used.Load() != 0 {
			return fmt.Errorf("%d bytes are counted", used)
		}
		return nil
	})
	if _, err := io.CopyN(io.Discard, reply.Body, 1<<20); err != nil {
		t.Error(err)
	}
	_ = reply.Body.Close()
	s.awaitNothingOpen(t)

	conn, _, err := open(t, s.dialer(), "ws://cleat/v3/watch", http.Header{})
	if err != nil {
		t.Fatal(err)
	}
	sendText(t, conn, create)
	expectMessage(t, conn, `"created":true`)
	expectMessage(t, conn, `dg=="}}]}}`)
}
