// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/reason"
)

// smallServer is a server with little memory, and 8 MiB of keys under list/.
type smallServer struct{ *testServer }

const (
	listKeys       = 128
	listValueBytes = 64 << 10
	listBytes      = listKeys * listValueBytes
)

func startSmall(t *testing.T, memory int64) smallServer {
	t.Helper()
	s := startServer(t, func(c *Config) { c.MemoryBytes = memory })
	c := pb.NewKVClient(s.dial(t))
	value := make([]byte, listValueBytes)
	_, _ = rand.Read(value) // incompressible, so that its stored size is its length; never fails
	for i := range listKeys {
		put(t, c, fmt.Sprintf("list/%04d", i), value)
	}
	return smallServer{s}
}

func put(t *testing.T, c pb.KVClient, key string, value []byte) {
	t.Helper()
	if _, err := c.Put(t.Context(), &pb.PutRequest{Key: []byte(key), Value: value}); err != nil {
		t.Fatal(err)
	}
}

func listAll() *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte("list/"), RangeEnd: []byte("list0")}
}

// expectReleased fails the test if reserved memory and slots are not released.
func (s smallServer) expectReleased(t *testing.T) {
	t.Helper()
	eventually(t, func() error {
		f := s.admission.Stats()
		if f.Requests != 0 || f.Responses != 0 || f.Oversize != 0 {
			return fmt.Errorf("still reserved: %+v", f)
		}
		if all := s.admission.Limits().Slots; f.FreeSlots != all {
			return fmt.Errorf("%d of %d slots are free", f.FreeSlots, all)
		}
		return nil
	})
}

// limit changes the limits of admission.
func (s *testServer) limit(change func(*admission.Limits)) {
	l := s.admission.Limits()
	change(&l)
	s.admission.SetLimits(l)
}

// resize gives a pool a fixed size, and leaves no memory for what is too large for it.
func (s *testServer) resize(p budget.Pool, bytes int64) {
	s.limit(func(l *admission.Limits) {
		l.Pools.Fix(p, bytes)
		l.Pools.Fix(budget.Oversize, 0)
	})
}

// shed reports whether something was shed for that reason.
func (s smallServer) shed(t *testing.T, reason string) bool {
	t.Helper()
	_, text := s.get(t, "/metrics")
	return !strings.Contains(text, fmt.Sprintf("cleat_shed_total{reason=%q} 0\n", reason))
}

// startUnread starts a read whose response the client does not read. The window
// is 64 KiB, so the rest stays in the server.
func (s smallServer) startUnread(t *testing.T, conn *grpc.ClientConn, r *pb.RangeRequest) (abandon func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, pb.KV_Range_FullMethodName)
	if err == nil {
		err = stream.SendMsg(r)
	}
	if err == nil {
		err = stream.CloseSend()
	}
	if err == nil {
		_, err = stream.Header() // the server has begun to answer
	}
	if err != nil {
		t.Fatal(err)
	}
	return cancel
}

// dialNarrow returns a connection whose window stays at its initial size.
func (s smallServer) dialNarrow(t *testing.T) *grpc.ClientConn {
	t.Helper()
	c, err := grpc.NewClient("unix:"+s.socket, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func TestAdmission_LargeReadsStayWithinTheQuota(t *testing.T) {
	s := startSmall(t, 128<<20) // two lists fit at a time
	var group sync.WaitGroup
	done := make(chan struct{})
	group.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
				if used := s.admission.Stats().Responses; used > s.admission.Limits().Pools.Most[budget.Responses] {
					t.Errorf("%d of %d bytes are reserved", used, s.admission.Limits().Pools.Most[budget.Responses])
					return
				}
			}
		}
	})
	var lists sync.WaitGroup
	for i := range 20 {
		lists.Go(func() {
			r := listAll()
			switch i % 3 {
			case 1:
				r.SortOrder, r.SortTarget = pb.RangeRequest_DESCEND, pb.RangeRequest_MOD
				r.Limit = listKeys / 4 // sorting copies its records
			case 2:
				r.KeysOnly = true
			}
			got, err := pb.NewKVClient(s.dial(t)).Range(t.Context(), r)
			if err != nil || got.Count != listKeys || len(got.Kvs) != listKeys && i%3 != 1 {
				t.Errorf("list %d: %d of %d keys, %v", i, len(got.GetKvs()), got.GetCount(), err)
			}
		})
	}
	lists.Wait()
	close(done)
	group.Wait()
	s.expectReleased(t)
}

func TestAdmission_TooLargeResponseIsRefusedWithAdvice(t *testing.T) {
	s := startSmall(t, 16<<20) // a quarter of the list fits
	c := pb.NewKVClient(s.dial(t))
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: listAll()}}}}
	_, whole := c.Range(t.Context(), listAll())
	_, within := c.Txn(t.Context(), txn)
	for what, err := range map[string]error{"a range": whole, "a transaction": within} {
		if status.Code(err) != codes.ResourceExhausted || reason.Attached(err) != reason.ReadTooLarge {
			t.Errorf("%s: %v", what, err)
		}
	}
	page := listAll()
	page.Limit = listKeys / 8
	if got, err := c.Range(t.Context(), page); err != nil || len(got.Kvs) != listKeys/8 || got.Count != listKeys || !got.More {
		t.Errorf("a page: %d keys, %v", len(got.GetKvs()), err)
	}
	if n, err := streamed(t, c); err != nil || n != listBytes {
		t.Errorf("a stream: %d bytes of values, %v", n, err)
	}
	if !s.shed(t, "answer_too_large") || s.logged("reason=answer_too_large") != 1 {
		t.Error("the refusals were not counted, or not logged once")
	}
	s.expectReleased(t)
}

// streamed returns the size of the values that a RangeStream returns.
func streamed(t *testing.T, c pb.KVClient) (n int, err error) {
	stream, err := c.RangeStream(t.Context(), listAll())
	for err == nil {
		var r *pb.RangeStreamResponse
		r, err = stream.Recv()
		if err == nil {
			for _, kv := range r.RangeResponse.Kvs {
				n += len(kv.Value)
			}
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return n, err
}

// A client that does not read its responses holds only its own share of the
// memory, which is released when it goes away.
func TestAdmission_ClientThatDoesNotReadDoesNotBlockOthers(t *testing.T) {
	for name, leave := range map[string]func(conn *grpc.ClientConn, abandon func()){
		"until it gives up":         func(_ *grpc.ClientConn, abandon func()) { abandon() },
		"until its connection ends": func(conn *grpc.ClientConn, _ func()) { _ = conn.Close() },
		"while it sends more reads": nil,
	} {
		t.Run(name, func(t *testing.T) {
			s := startSmall(t, 96<<20) // one and a half lists fit
			idle, other := s.dialNarrow(t), pb.NewKVClient(s.dial(t))
			abandon := s.startUnread(t, idle, listAll())
			eventually(t, func() error {
				if s.admission.Stats().Responses < listBytes/2 {
					return errors.New("the answer is not being sent yet")
				}
				return nil
			})
			if leave == nil {
				ctx, cancel := context.WithCancel(t.Context())
				var more sync.WaitGroup
				for range 10 {
					more.Go(func() { _, _ = pb.NewKVClient(idle).Range(ctx, listAll()) })
				}
				defer more.Wait()
				defer cancel()
				eventually(t, func() error {
					if s.admission.Stats().WaitingReads < 10 {
						return errors.New("the other requests are not waiting yet")
					}
					return nil
				})
			}
			put(t, other, "small", []byte("value"))
			small, err := other.Range(t.Context(), &pb.RangeRequest{Key: []byte("small")})
			if err != nil || !bytes.Equal(small.Kvs[0].Value, []byte("value")) {
				t.Errorf("a small read: %v, %v", small, err)
			}
			page := listAll()
			page.Limit = listKeys / 8 // twice its memory must fit: a read that has to wait asks for that much
			if got, err := other.Range(t.Context(), page); err != nil || len(got.Kvs) != listKeys/8 {
				t.Errorf("a large read beside it: %d keys, %v", len(got.GetKvs()), err)
			}
			if leave == nil {
				return
			}
			leave(idle, abandon)
			if got, err := other.Range(t.Context(), listAll()); err != nil || len(got.Kvs) != listKeys {
				t.Errorf("a large read after it: %d keys, %v", len(got.GetKvs()), err)
			}
			s.expectReleased(t)
		})
	}
}

// A request that waits for the memory of a client that does not read is refused
// after a while. That client's connection is closed, so that the next request
// succeeds.
func TestAdmission_ClosesStalledConnections(t *testing.T) {
	s := startSmall(t, 96<<20)
	s.limit(func(l *admission.Limits) { l.ReadTimeout = 200 * time.Millisecond })
	other := pb.NewKVClient(s.dial(t))
	s.startUnread(t, s.dialNarrow(t), listAll())
	eventually(t, func() error {
		got, err := other.Range(t.Context(), listAll())
		if err == nil && len(got.Kvs) != listKeys {
			t.Errorf("%d keys", len(got.Kvs))
		}
		if err != nil && status.Code(err) != codes.ResourceExhausted {
			t.Error(err)
		}
		return err
	})
	if !s.shed(t, "answers") || !s.shed(t, "stalled") {
		t.Error("load shedding was not counted")
	}
	s.expectReleased(t)
}

// Requests are limited by their size. The connection with the most running
// requests is refused first.
func TestAdmission_RefusesOnlyTheConnectionWithTooManyLargePuts(t *testing.T) {
	s := startSmall(t, 128<<20)
	ctx, release := context.WithCancel(t.Context())
	s.node.fail(nodeFaults{hold: func(context.Context) error { <-ctx.Done(); return nil }})
	flood, other := pb.NewKVClient(s.dial(t)), pb.NewKVClient(s.dial(t))
	most := int(s.admission.Limits().Pools.Most[budget.Requests] / (2 << 20)) // of 1 MiB each, decoded and as a command
	refused := make(chan error, 3*most)
	var group sync.WaitGroup
	for range 3 * most {
		group.Go(func() {
			_, err := flood.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 1<<20)})
			refused <- err
		})
	}
	for range 2 * most { // the others wait for consensus
		if err := <-refused; !errors.Is(rpctypes.Error(err), rpctypes.ErrTooManyRequests) {
			t.Errorf("got %v", err)
		}
	}
	group.Go(func() { put(t, other, "k", []byte("small")) })
	eventually(t, func() error {
		if s.admission.Stats().Requests <= s.admission.Limits().Pools.Most[budget.Requests]/4 {
			return errors.New("fewer requests are running than the quota allows")
		}
		return nil
	})
	release()
	group.Wait()
	if !s.shed(t, "requests") {
		t.Error("the refusals were not counted")
	}
	s.expectReleased(t)
}

// The gateway holds several copies of a response in memory.
func TestAdmission_CountsAllCopiesOfJSONResponses(t *testing.T) {
	s := startSmall(t, 80<<20) // four copies of the list fit, but not five
	code, text := s.post(t, "/v3/kv/range", `{"key":"bGlzdC8=","range_end":"bGlzdDA="}`)
	if code == 200 || !strings.Contains(text, "page by page") {
		t.Errorf("a list: %d %.200s", code, text)
	}
	code, text = s.post(t, "/v3/kv/range", `{"key":"bGlzdC8=","range_end":"bGlzdDA=","limit":"32"}`)
	if code != 200 || strings.Count(text, `"key"`) != 32 {
		t.Errorf("a page: %d, %d keys", code, strings.Count(text, `"key"`))
	}
	s.expectReleased(t)
}

// A watch continues whatever else its client reads over the same connection, or
// does not read. gRPC sends from all streams in turn, and its clients update
// the connection's window when bytes arrive, not when they are read.
func TestAdmission_LargeReadsDoNotDelayWatchOnSameConnection(t *testing.T) {
	s := startSmall(t, 1<<30)
	for name, beside := range map[string]func(*testing.T, *grpc.ClientConn){
		"lists one after the other": func(t *testing.T, conn *grpc.ClientConn) {
			var group sync.WaitGroup
			stop := make(chan struct{})
			group.Go(func() {
				for {
					select {
					case <-stop:
						return
					default:
						if _, err := pb.NewKVClient(conn).Range(t.Context(), listAll()); err != nil && t.Context().Err() == nil {
							t.Error(err)
							return
						}
					}
				}
			})
			t.Cleanup(func() { close(stop); group.Wait() })
		},
		"an answer that nobody reads": func(t *testing.T, conn *grpc.ClientConn) { s.startUnread(t, conn, listAll()) },
		"ten answers that nobody reads": func(t *testing.T, conn *grpc.ClientConn) {
			for range 10 {
				s.startUnread(t, conn, listAll())
			}
		},
		"a RangeStream that nobody reads": func(t *testing.T, conn *grpc.ClientConn) {
			if _, err := pb.NewKVClient(conn).RangeStream(t.Context(), listAll()); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			conn, writer := s.dialNarrow(t), pb.NewKVClient(s.dial(t))
			stream, err := pb.NewWatchClient(conn).Watch(t.Context())
			if err == nil {
				err = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("seen")}}})
			}
			if err == nil {
				_, err = stream.Recv() // the response to the creation
			}
			if err != nil {
				t.Fatal(err)
			}
			beside(t, conn)
			for i := range 200 {
				value := fmt.Sprint(i)
				put(t, writer, "seen", []byte(value))
				r, err := stream.Recv()
				if err != nil || len(r.Events) != 1 || string(r.Events[0].Kv.Value) != value {
					t.Fatalf("event %d: %v, %v", i, r, err)
				}
			}
		})
	}
}
