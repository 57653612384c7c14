// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/protofield"
	"github.com/cleatd/cleat/internal/rpcerror"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// smallMemory gives a connection 1 MiB for large requests, and 1.5 MiB for large responses.
const smallMemory = 12 << 20

func (b *Budget) connect(user string) *budget.Account {
	return b.pools.Connect(budget.User{Name: user})
}

// fill returns an account with all that many users can get of a pool with that rank.
func (b *Budget) fill(p budget.Pool, r budget.Rank) *budget.Account {
	a, limit := b.connect("others"), b.pools.Size(p)
	a.Force(p, limit-limit/64*int64(r)-b.pools.Used()[p])
	return a
}

// startCall returns a call without gRPC.
func startCall(t testing.TB, b *Budget, connection *budget.Account, method string) *call {
	t.Helper()
	c, err := newCall(t.Context(), b, connection, &tap.Info{FullMethodName: method})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func startWatchCall(t testing.TB, b *Budget, connection *budget.Account) *call {
	t.Helper()
	return startCall(t, b, connection, pb.Watch_Watch_FullMethodName)
}

func (b *Budget) awaitUnused(t *testing.T) {
	t.Helper()
	testprocess.Eventually(t, "all memory is returned", func() error {
		b.pins.mu.Lock()
		defer b.pins.mu.Unlock()
		if used := b.pools.Used(); used != (budget.Bytes{}) || len(b.pins.byEvents) > 0 {
			return fmt.Errorf("bytes by pool: %v, %d pins", used, len(b.pins.byEvents))
		}
		return nil
	})
}

func wantRefusal(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}

func TestBudget_RefusesLargeRequests(t *testing.T) {
	b := NewBudget(smallMemory)
	kv := pb.NewKVClient(startProxy(t, startMember(t).conn, Options{Budget: b, Namespace: "tenant/"}))
	put := func(size int, o ...grpc.CallOption) error {
		_, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, size)}, o...)
		return err
	}
	wantRefusal(t, put(4<<20), errMessageMemory)
	wantRefusal(t, put(4<<20, grpc.UseCompressor(gzip.Name)), errMessageMemory)
	if err := put(maxRequestBytes + 1); !rpcerror.TooLarge(err) {
		t.Errorf("got %v", err)
	}
	many := &pb.TxnRequest{Success: make([]*pb.RequestOp, 40_000)} // 80 KB on the wire
	_, err := kv.Txn(t.Context(), &pb.TxnRequest{Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: many}}}})
	wantRefusal(t, err, errMessageMemory)
	b.awaitUnused(t)
	if err := errors.Join(put(300<<10), put(300<<10, grpc.UseCompressor(gzip.Name))); err != nil {
		t.Error(err)
	}
	b.awaitUnused(t)
}

func TestBudget_RefusesALargeRequestOfAStream(t *testing.T) {
	b := NewBudget(smallMemory)
	conn := startProxy(t, startMember(t).conn, Options{Budget: b})
	stream, err := pb.NewWatchClient(conn).Watch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_ = stream.Send(createRequest(&pb.WatchCreateRequest{Key: make([]byte, 4<<20)})) // Recv has the error
	_, err = stream.Recv()
	wantRefusal(t, err, errMessageMemory)
	b.awaitUnused(t)
}

// A tenant's request is held three times while it is translated.
func TestBudget_LeastMemoryAdmitsTheLargestDefaultRequest(t *testing.T) {
	b := NewBudget(128 << 20)
	kv := pb.NewKVClient(startProxy(t, startMember(t).conn, Options{Budget: b, Namespace: "tenant/"}))
	for range 2 {
		if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 1535<<10), PrevKv: true}); err != nil {
			t.Error(err)
		}
	}
}

func TestBudget_RefusesOnlyResponsesBeyondTheIdleMemory(t *testing.T) {
	m, b := startMember(t), NewBudget(smallMemory)
	kv := pb.NewKVClient(startProxy(t, m.conn, Options{Budget: b}))
	const keys = smallMemory >> 21 // half of the memory
	for i := range keys {
		m.put(t, fmt.Sprint("a", i), strings.Repeat("x", 1<<20))
	}
	for _, limit := range []int64{1, keys - 1} {
		if r, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("c"), Limit: limit}); len(r.GetKvs()) != int(limit) {
			t.Errorf("%d keys: %v", limit, err)
		}
	}
	_, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("c")})
	wantRefusal(t, err, errMessageMemory)
	_, err = kv.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("c"), PrevKv: true})
	wantRefusal(t, err, errResponseDropped)
	b.awaitUnused(t)
}

// gRPC holds a response after its handler has returned.
func TestBudget_CountsResponsesUntilTheyAreRead(t *testing.T) {
	m, b := startMember(t), NewBudget(smallMemory)
	conn := startProxy(t, m.conn, Options{Budget: b})
	stalled, err := grpc.NewClient(conn.Target(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))
	if err != nil {
		t.Fatal(err)
	}
	defer stalled.Close()
	m.put(t, "a", strings.Repeat("x", 1<<20))
	request := &pb.RangeRequest{Key: []byte("a")}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	unread, err := stalled.NewStream(ctx, &grpc.StreamDesc{}, pb.KV_Range_FullMethodName)
	if err != nil {
		t.Fatal(err)
	}
	if err := unread.SendMsg(request); err != nil {
		t.Fatal(err)
	}
	if _, err := unread.Header(); err != nil {
		t.Fatal(err)
	}
	_, err = pb.NewKVClient(stalled).Put(t.Context(), &pb.PutRequest{Key: request.Key, IgnoreValue: true, PrevKv: true})
	wantRefusal(t, err, errResponseDropped)
	m.put(t, "a", strings.Repeat("x", 700<<10)) // too large for the stalled connection
	if _, err := pb.NewKVClient(conn).Range(t.Context(), request); err != nil {
		t.Errorf("on another connection: %v", err)
	}
	cancel()
	b.awaitUnused(t)
}

func TestBudget_ClosesAStalledConnectionForAnotherUsersRead(t *testing.T) {
	m, b := startMember(t), NewBudget(smallMemory)
	m.put(t, "a", strings.Repeat("x", 1<<20))
	target, request := startProxy(t, m.conn, Options{Budget: b}).Target(), &pb.RangeRequest{Key: []byte("a")}
	stalled, err := grpc.NewClient(target, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))
	if err != nil {
		t.Fatal(err)
	}
	defer stalled.Close()
	unread, err := stalled.NewStream(t.Context(), &grpc.StreamDesc{}, pb.KV_Range_FullMethodName)
	if err != nil || unread.SendMsg(request) != nil {
		t.Fatal(err)
	}
	if _, err := unread.Header(); err != nil {
		t.Fatal(err)
	}
	other, read := pb.NewKVClient(startProxy(t, m.conn, Options{Budget: b})), make(chan error)
	go func() {
		_, err := other.Range(t.Context(), request)
		read <- err
	}()
	testprocess.Eventually(t, "the read waits", func() error {
		if !b.pools.CloseStalled(budget.StallTimeout) {
			return errors.New("it does not")
		}
		return nil
	})
	b.pools.CloseStalled(0)
	if err := <-read; err != nil {
		t.Error(err)
	}
}

func TestBudget_RefusesWatchers(t *testing.T) {
	m, b := startMember(t), NewBudget(smallMemory)
	conn := startProxy(t, m.conn, Options{Budget: b})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		t.Fatal(err)
	}
	w := &testWatch{TB: t, stream: stream}
	ask := func(r *pb.WatchRequest) *pb.WatchResponse {
		_ = stream.Send(r) // receive fails too
		return w.receive()
	}
	create := func(size int) *pb.WatchResponse {
		return ask(createRequest(&pb.WatchCreateRequest{Key: bytes.Repeat([]byte("k"), size)}))
	}
	if r := create(maxWatchKeyBytes + 1); !r.Created || !r.Canceled || r.Header == nil || !strings.Contains(r.CancelReason, "at most 524288 bytes") {
		t.Errorf("got %v, want a refusal", r)
	}
	r := create(1)
	for i := 0; !r.Canceled && i < smallMemory/watcherBytes; i++ {
		r = create(1)
	}
	if !r.Created || r.WatchId != allWatchers || !strings.Contains(r.CancelReason, "memory-bytes") {
		t.Fatalf("got %v, want a refusal", r)
	}
	if _, err := pb.NewKVClient(conn).Range(t.Context(), &pb.RangeRequest{Key: []byte("a")}); err != nil {
		t.Errorf("a read beside the watchers: %v", err)
	}
	for id := range int64(10) { // more than the read may still hold
		ask(cancelRequest(id))
	}
	if r := create(1); r.Canceled {
		t.Errorf("after a cancellation: %v", r)
	}
	cancel()
	b.awaitUnused(t)
}

func TestBudget_RefusesCalls(t *testing.T) {
	b := NewBudget(smallMemory)
	leases := pb.NewLeaseClient(startProxy(t, startMember(t).conn, Options{Budget: b}))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var err error
	for i := 0; err == nil && i < smallMemory/callBytes; i++ {
		var stream pb.Lease_LeaseKeepAliveClient
		stream, err = leases.LeaseKeepAlive(ctx)
		if err == nil {
			_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: 7}) // Recv returns the error
			_, err = stream.Recv()
		}
	}
	wantRefusal(t, err, ErrMemory)
	cancel()
	b.awaitUnused(t)
}

// The events of all streams together are many times the budget.
func TestBudget_CountsSharedEventsOnce(t *testing.T) {
	b, events := NewBudget(smallMemory), &watchResponse{fields: make([]byte, 2<<20)}
	var calls []*call
	for range 20 {
		connection := b.connect("alice")
		for range 5 {
			c := startWatchCall(t, b, connection)
			calls = append(calls, c)
			if !c.tryPin(events) {
				t.Fatal("the same events are refused")
			}
		}
	}
	weight, _ := b.weight(budget.Events, events.size())
	for i, c := range calls {
		if used, want := b.pools.Used()[budget.Events], weight+int64(len(calls)-i)*messageOverheadBytes; used != want {
			t.Fatalf("%d bytes are used after %d calls have ended, want %d", used, i, want)
		}
		c.End()
		c.unpin(events) // gRPC may free a message after its connection was closed
	}
	b.awaitUnused(t)
}

// Another connection pays for the events at first.
func TestBudget_StalledConnectionPaysForSharedEvents(t *testing.T) {
	b := NewBudget(smallMemory)
	fast, stalled := startWatchCall(t, b, b.connect("alice")), startWatchCall(t, b, b.connect("alice"))
	for admitted := true; admitted; {
		events := &watchResponse{fields: make([]byte, 20<<10)}
		if !fast.tryPin(events) {
			t.Fatal("the stalled connection has left no room")
		}
		admitted = stalled.tryPin(events)
		fast.unpin(events)
	}
	if held := fast.connection.Held()[budget.Events]; held != 0 {
		t.Errorf("the fast connection holds %d bytes", held)
	}
}

func TestBudget_DelaysEventsThatDoNotFit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newWatchModel(t, 0)
		defer m.close()
		p := m.programs[0]
		m.request(p, &pb.WatchCreateRequest{Key: []byte("a")})
		m.settle()
		m.proxy.memory.Force(budget.Events, defaultMemory)
		m.write("a")
		m.write("a")
		if n := m.read(p, 1); n > 0 {
			t.Error("events were sent without memory")
		}
		m.proxy.memory.Give(budget.Events, defaultMemory)
		m.finish()
	})
}

func TestBudget_DividesCachesBetweenProxies(t *testing.T) {
	b := NewBudget(48 << 20)
	first := New(nil, Options{Budget: b})
	defer first.Close(t.Context())
	second := New(nil, Options{Budget: b})
	h := newHub(false, first)
	c, _ := h.attach(feedKey{key: "k"}, h.join(), nil, 0)
	for _, r := range []*watchResponse{{created: true, revision: 1}, {revision: 2, events: []watchedEvent{{revision: 2}}, fields: make([]byte, 1<<20)}} {
		if err := h.receive(h.timeline, r); err != nil {
			t.Fatal(err)
		}
	}
	second.Close(t.Context())
	if !c.lost || b.cacheBytes() != 2<<20 {
		t.Errorf("events dropped: %t; a single proxy gets %d bytes for a cache", c.lost, b.cacheBytes())
	}
}

// exhaustedMember ends each watch stream for its load.
type exhaustedMember struct{ pb.UnimplementedWatchServer }

func (exhaustedMember) Watch(pb.Watch_WatchServer) error {
	return status.Error(codes.ResourceExhausted, "too much")
}

func TestHub_PassesARefusalOfTheStreamOn(t *testing.T) {
	s, b := grpc.NewServer(), NewBudget(smallMemory)
	pb.RegisterWatchServer(s, exhaustedMember{})
	w := startWatch(t, startProxy(t, serve(t, s.Serve, s.Stop), Options{Budget: b}), &pb.WatchCreateRequest{Key: []byte("k")})
	if r := w.created; !r.Canceled || r.CancelReason != "too much" {
		t.Errorf("got %v", r)
	}
}

func TestBudget_RefusesDeepNestingAndLongLists(t *testing.T) {
	m, deep := startMember(t), &pb.TxnRequest{}
	for range 300 {
		deep = &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: deep}}}}
	}
	_, err := pb.NewKVClient(startProxy(t, m.conn, Options{Namespace: "tenant/"})).Txn(t.Context(), deep)
	wantRefusal(t, err, protofield.ErrTooDeep)

	stream, err := pb.NewWatchClient(startProxy(t, m.conn, Options{})).Watch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	create := &pb.WatchCreateRequest{Key: []byte("k"), Filters: make([]pb.WatchCreateRequest_FilterType, 2000)}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); !strings.Contains(fmt.Sprint(err), protofield.ErrListTooLong.Error()) {
		t.Errorf("2,000 filters: got %v", err)
	}
}

func TestBudget_RefusesATenantsOversizeResponse(t *testing.T) {
	m, b := startMember(t), NewBudget(smallMemory)
	m.put(t, "tenant/a", strings.Repeat("x", 1<<20))
	m.put(t, "tenant/b", strings.Repeat("x", 1<<20))
	kv := pb.NewKVClient(startProxy(t, m.conn, Options{Budget: b, Namespace: "tenant/"}))
	_, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("c")})
	wantRefusal(t, err, errMessageMemory)
	b.awaitUnused(t)
}

// The member has 1 GiB, and would send the revision to a client of its own.
func TestBudget_MemberSendsNoRevisionBeyondTheAgentsMemory(t *testing.T) {
	m := startMember(t)
	var last int64
	for i := range 30 {
		last = m.put(t, fmt.Sprint("a", i), strings.Repeat("x", 1<<20))
	}
	stream, err := pb.NewWatchClient(startProxy(t, m.conn, Options{Budget: NewBudget(128 << 20)})).Watch(t.Context())
	if err == nil {
		err = stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("b"), PrevKv: true, StartRevision: last + 1}))
	}
	if err == nil {
		_, err = stream.Recv()
	}
	if err == nil {
		_, err = m.kv.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("b")})
	}
	if err != nil {
		t.Fatal(err)
	}
	if r, err := stream.Recv(); !strings.Contains(r.GetCancelReason(), "memory-bytes") {
		t.Errorf("%d events, the reason %q, %v", len(r.GetEvents()), r.GetCancelReason(), err)
	}
}
