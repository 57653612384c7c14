// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// testWatch is a watch stream with one watcher.
type testWatch struct {
	testing.TB
	stream  pb.Watch_WatchClient
	created *pb.WatchResponse
}

// startWatch opens a stream with a watcher. The answer must come first.
func startWatch(t testing.TB, conn *grpc.ClientConn, r *pb.WatchCreateRequest) *testWatch {
	t.Helper()
	stream, err := pb.NewWatchClient(conn).Watch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := stream.Send(createRequest(r)); err != nil {
		t.Fatal(err)
	}
	w := &testWatch{TB: t, stream: stream}
	w.created = w.receive()
	if !w.created.Created || len(w.created.Events) > 0 {
		t.Fatalf("got %v, want created", w.created)
	}
	return w
}

func (w *testWatch) receive() *pb.WatchResponse {
	w.Helper()
	r, err := w.stream.Recv()
	if err != nil {
		w.Fatal(err)
	}
	return r
}

// receiveUntil receives events until done returns true for one. All events of a
// revision must come together.
func (w *testWatch) receiveUntil(done func(revision int64) bool) (events []*mvccpb.Event) {
	w.Helper()
	for last, fragment := int64(0), false; ; {
		r := w.receive()
		if r.Canceled {
			w.Fatalf("cancelled: %v", r)
		}
		if len(r.Events) == 0 {
			continue
		}
		if first := r.Events[0].Kv.ModRevision; first < last || first == last && !fragment {
			w.Fatalf("revision %d came after revision %d", first, last)
		}
		events = append(events, r.Events...)
		last, fragment = events[len(events)-1].Kv.ModRevision, r.Fragment
		if r.Header.Revision < last {
			w.Fatalf("events of revision %d came at revision %d", last, r.Header.Revision)
		}
		if !fragment && done(last) {
			return events
		}
	}
}

// until receives events up to a revision that has one.
func (w *testWatch) until(revision int64) []*mvccpb.Event {
	w.Helper()
	return w.receiveUntil(func(last int64) bool { return last >= revision })
}

func TestWatch_ManyWatchersShareOneOfTheMember(t *testing.T) {
	m := startMember(t)
	const programs = 200
	conn := startProxy(t, m.conn, Options{})
	var watches []*testWatch
	for range programs {
		watches = append(watches, startWatch(t, conn, &pb.WatchCreateRequest{Key: []byte("k")}))
	}
	testprocess.Eventually(t, "one watcher is left at the member", func() error {
		if n := m.gauge(t, "etcd_debugging_mvcc_watcher_total"); n != 1 {
			return fmt.Errorf("the member has %d watchers", n)
		}
		return nil
	})
	for i := range 10 {
		revision := m.put(t, "k", fmt.Sprint(i))
		for _, w := range watches {
			if events := w.until(revision); len(events) != 1 || string(events[0].Kv.Value) != fmt.Sprint(i) {
				t.Fatalf("put %d: got %v", i, events)
			}
		}
	}
	for _, w := range watches {
		if err := w.stream.Send(cancelRequest(w.created.WatchId)); err != nil {
			t.Fatal(err)
		}
		if r := w.receive(); !r.Canceled {
			t.Fatalf("got %v", r)
		}
	}
	testprocess.Eventually(t, "no watcher is left at the member", func() error {
		if n := m.gauge(t, "etcd_debugging_mvcc_watcher_total"); n != 0 {
			return fmt.Errorf("the member has %d watchers", n)
		}
		return nil
	})
}

// writeRandomly changes some of ten keys at each revision, and returns the last
// one.
func (m *member) writeRandomly(t testing.TB, random *rand.Rand, revisions int) (last int64) {
	for range revisions {
		txn := &pb.TxnRequest{}
		for _, i := range random.Perm(10)[:1+random.IntN(4)] {
			key := fmt.Appendf(nil, "k%d", i)
			op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: make([]byte, random.IntN(3000))}}}
			if random.IntN(4) == 0 {
				op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}
			}
			txn.Success = append(txn.Success, op)
		}
		r, err := m.kv.Txn(t.Context(), txn)
		if err != nil {
			t.Fatal(err)
		}
		last = r.Header.Revision
	}
	return last
}

func randomWatch(random *rand.Rand, now int64) *pb.WatchCreateRequest {
	r := &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: random.IntN(2) == 0, Fragment: random.IntN(3) == 0}
	if random.IntN(2) == 0 {
		r.Key, r.RangeEnd = fmt.Appendf(nil, "k%d", random.IntN(3)), nil
	}
	if random.IntN(2) == 0 {
		r.StartRevision = 1 + random.Int64N(now+5)
	}
	if random.IntN(4) == 0 {
		r.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_FilterType(random.IntN(2))}
	}
	return r
}

// Watchers begin anywhere, read slowly or not at all for a while, and the
// connection breaks again and again. Each gets exactly what a watcher of the member
// gets.
func TestWatch_MissesNothingAndRepeatsNothing(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	m := startMember(t)
	p := New(m.conn, Options{})
	p.hub(false).buffer.limit = 20_000 // slow watchers lose their place often
	conn := serve(t, p.Serve, func() { p.Close(t.Context()) })
	now := m.writeRandomly(t, random, 50)

	const watchers, rounds = 30, 40
	var end atomic.Int64 // the last revision to compare; 0 while it is not known
	written := make(chan struct{})
	var readers sync.WaitGroup
	for range watchers {
		request, slow := randomWatch(random, now), random.IntN(3) == 0
		w := startWatch(t, conn, request)
		readers.Go(func() {
			if slow {
				<-written
			}
			done := func(revision int64) bool { return end.Load() > 0 && revision > end.Load() }
			got := w.receiveUntil(done)
			request.Fragment = false
			if request.StartRevision == 0 {
				request.StartRevision = w.created.Header.Revision + 1
			}
			compareEvents(t, request, got, startWatch(t, m.direct, request).receiveUntil(done), end.Load())
		})
	}
	for range rounds {
		m.writeRandomly(t, random, 10)
		if random.IntN(3) == 0 {
			m.cut()
		}
	}
	end.Store(m.changeAll(t))
	m.changeAll(t) // more events for each watcher, whatever its filters
	close(written)
	readers.Wait()
}

// changeAll puts and deletes all keys, in two revisions.
func (m *member) changeAll(t testing.TB) (last int64) {
	t.Helper()
	puts, deletion := &pb.TxnRequest{}, &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l")}
	for i := range 10 {
		put := &pb.PutRequest{Key: fmt.Appendf(nil, "k%d", i)}
		puts.Success = append(puts.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	if _, err := m.kv.Txn(t.Context(), puts); err != nil {
		t.Fatal(err)
	}
	r, err := m.kv.DeleteRange(t.Context(), deletion)
	if err != nil {
		t.Fatal(err)
	}
	return r.Header.Revision
}

func compareEvents(t testing.TB, r *pb.WatchCreateRequest, got, want []*mvccpb.Event, end int64) {
	t.Helper()
	later := func(e *mvccpb.Event) bool { return e.Kv.ModRevision > end }
	got, want = slices.DeleteFunc(got, later), slices.DeleteFunc(want, later)
	for i := range min(len(got), len(want)) {
		if !proto.Equal(got[i], want[i]) {
			t.Errorf("%v: event %d is %v of revision %d, want revision %d", r, i, got[i].Type, got[i].Kv.ModRevision, want[i].Kv.ModRevision)
			return
		}
	}
	if len(got) != len(want) {
		t.Errorf("%v: got %d events, want %d", r, len(got), len(want))
	}
}

// A program that does not read costs a bounded buffer. Others are not delayed, and
// it gets every event once it reads.
func TestWatch_SlowWatcherDelaysNobody(t *testing.T) {
	m := startMember(t)
	p := New(m.conn, Options{})
	h := p.hub(false)
	h.buffer.limit = 1 << 20
	stop := func() { p.Close(t.Context()) }
	conn, stalledConn := serve(t, p.Serve, stop), serve(t, p.Serve, stop)
	request := &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l")}
	stalled, live := startWatch(t, stalledConn, request), startWatch(t, conn, request)
	const writes = 200
	var last int64
	for i := range writes {
		last = m.put(t, fmt.Sprint("k", i), strings.Repeat("v", 100_000))
		if events := live.until(last); len(events) != 1 {
			t.Fatalf("put %d: got %d events", i, len(events))
		}
		h.mu.Lock()
		if h.buffer.bytes > h.buffer.limit {
			t.Errorf("after put %d the buffer has %d bytes", i, h.buffer.bytes)
		}
		h.mu.Unlock()
	}
	for i, e := range stalled.until(last) {
		if string(e.Kv.Key) != fmt.Sprint("k", i) {
			t.Fatalf("event %d is of %s", i, e.Kv.Key)
		}
	}
	testprocess.Eventually(t, "the buffer is empty", func() error {
		h.mu.Lock()
		defer h.mu.Unlock()
		if n := h.buffer.batches.Len(); n > 0 || h.buffer.bytes != 0 {
			return fmt.Errorf("%d batches with %d bytes", n, h.buffer.bytes)
		}
		return nil
	})
}

// The answer to a progress request comes after all events up to its revision, also
// of a watcher that begins in the past.
func TestWatch_ProgressFollowsTheEvents(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	m := startMember(t)
	conn := startProxy(t, m.conn, Options{})
	m.writeRandomly(t, random, 200)
	w := startWatch(t, conn, &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l")})
	for _, start := range []int64{0, 2, 100} {
		if err := w.stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), StartRevision: start})); err != nil {
			t.Fatal(err)
		}
		// A watcher from now on is owed only the writes after its confirmation.
		if start == 0 && !w.receive().Created {
			t.Fatal("the watcher was not created")
		}
	}
	for range 20 {
		written := m.writeRandomly(t, random, 5)
		m.changeAll(t)
		if err := w.stream.Send(progressRequest()); err != nil {
			t.Fatal(err)
		}
		latest := map[int64]int64{0: 0, 1: 0, 2: 0, 3: 0} // revision by watcher
		for {
			r := w.receive()
			if n := len(r.Events); n > 0 {
				latest[r.WatchId] = r.Events[n-1].Kv.ModRevision
			}
			if r.WatchId != allWatchers {
				continue
			}
			if r.Header.Revision < written+2 {
				t.Fatalf("progress at %d, after the request at %d", r.Header.Revision, written+2)
			}
			for id, revision := range latest {
				if revision != written+2 {
					t.Fatalf("progress at %d, but watcher %d is at %d", r.Header.Revision, id, revision)
				}
			}
			break
		}
	}
}
