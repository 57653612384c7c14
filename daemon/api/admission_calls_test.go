// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding/gzip"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/test/support/testprocess"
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
	if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), "the request has 1048588 bytes, and this member's memory allows") {
		t.Errorf("a put that never fits: %v", err)
	}
	for range 20 { // gRPC and admission refuse it at the same time
		_, err = pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 3<<20)})
		wantStatus(t, "a put that is too large", err, status.Error(codes.ResourceExhausted, "grpc: received message larger than max (3145736 vs. 2097152)"))
	}
	put(t, pb.NewKVClient(conn), "k", []byte("v"))
	w.want(0, "PUT k=v")
	s.awaitNoRequests(t) // also those that only the server has ended
}

func TestCalls_ClosedWithoutARequestFail(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	stream, err := startServer(t, nil).dial(t).NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, pb.KV_Range_FullMethodName)
	if err != nil || stream.CloseSend() != nil {
		t.Fatal(err)
	}
	if err := stream.RecvMsg(new(pb.RangeResponse)); err == nil || ctx.Err() != nil {
		t.Errorf("got %v", err)
	}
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
		w.send(refused)
		if s.admission.Stats().Events == 0 {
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

// The responses are counted after their calls have filled the pool. The calls respond one at a
// time, because a refused one makes room only for those that respond after its end.
func TestCalls_UnreadSmallResponsesLeaveRoomForOthers(t *testing.T) {
	const pool, calls = 2 << 20, 120
	s := smallServer{startServer(t, nil)}
	s.put(t, "k", strings.Repeat("v", 15<<10))
	s.resize(budget.Requests, pool)
	var arrived atomic.Int64
	turns := make(chan struct{}, calls)
	defer close(turns)
	s.node.fail(nodeFaults{hold: func(context.Context) error {
		arrived.Add(1)
		<-turns
		return nil
	}})
	request, err := proto.Marshal(&pb.RangeRequest{Key: []byte("k")})
	if err != nil {
		t.Fatal(err)
	}
	conn := s.startStalledCalls(t, pb.KV_Range_FullMethodName, request, calls)
	eventually(t, func() error {
		if n := arrived.Load(); n < calls {
			return fmt.Errorf("%d calls have arrived", n)
		}
		return nil
	})
	for range calls {
		before := s.admission.Stats().Requests
		turns <- struct{}{}
		eventually(t, func() error {
			if s.admission.Stats().Requests == before {
				return fmt.Errorf("%d bytes are still counted", before)
			}
			return nil
		})
	}
	if used := s.admission.Stats().Requests; used < pool/4*3 || used > pool {
		t.Errorf("reads have taken %d bytes of a pool of %d", used, pool)
	}
	s.node.fail(nodeFaults{})
	other := s.dial(t)
	_, err = healthpb.NewHealthClient(other).Check(t.Context(), new(healthpb.HealthCheckRequest))
	wantStatus(t, "a health check", err, nil)
	wantStatus(t, "a put", putKey(t.Context(), other, "other"), nil)
	_ = conn.Close()
	s.awaitNoRequests(t)
}

// startStalledCalls sends calls over a connection whose client accepts no byte of a response.
func (s smallServer) startStalledCalls(t *testing.T, method string, request []byte, calls uint32) net.Conn {
	t.Helper()
	conn, err := net.Dial("unix", s.socket)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	var headers bytes.Buffer
	for name, value := range map[string]string{":method": "POST", ":scheme": "http", ":path": method, ":authority": "cleat"} {
		_ = hpack.NewEncoder(&headers).WriteField(hpack.HeaderField{Name: name, Value: value, Sensitive: true})
	}
	_ = hpack.NewEncoder(&headers).WriteField(hpack.HeaderField{Name: "content-type", Value: "application/grpc", Sensitive: true})
	message := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(request))), request...)
	frames := bytes.NewBufferString(http2.ClientPreface)
	framer := http2.NewFramer(frames, nil) // writing to a buffer does not fail
	_ = framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	for i := range calls {
		_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 2*i + 1, BlockFragment: headers.Bytes(), EndHeaders: true})
		_ = framer.WriteData(2*i+1, true, message)
	}
	if _, err := frames.WriteTo(conn); err != nil {
		t.Fatal(err)
	}
	return conn
}

// A handler returns as soon as gRPC has queued its last response.
func TestStreams_UnreadLastChunksCount(t *testing.T) {
	const pool, streams, chunkBytes = 16 << 20, 60, 6 * listValueBytes
	for _, sortBy := range []pb.RangeRequest_SortTarget{pb.RangeRequest_KEY, pb.RangeRequest_MOD} {
		s := startSmall(t, 128<<20)
		s.resize(budget.Responses, pool)
		page := listAll()
		page.RangeEnd, page.SortTarget = []byte("list/0006"), sortBy
		request, err := proto.Marshal(page)
		if err != nil {
			t.Fatal(err)
		}
		conn := s.startStalledCalls(t, pb.KV_RangeStream_FullMethodName, request, streams)
		eventually(t, func() error {
			if f := s.admission.Stats(); f.WaitingReads == 0 || f.Responses < int64(streams-f.WaitingReads)*chunkBytes {
				return fmt.Errorf("sorted by %v: %+v", sortBy, f)
			}
			return nil
		})
		_ = conn.Close()
		s.expectReleased(t)
	}
}

// An apiserver lists dozens of small resources beside a few large ones, which it reads slowly.
func TestStreams_SmallOnesDoNotWaitForLargeOnes(t *testing.T) {
	const keys = 50 // in three chunks
	s := startSmall(t, 230<<20)
	s.limit(func(l *admission.Limits) { l.ReadTimeout = time.Hour })
	for i := range keys {
		s.put(t, fmt.Sprintf("small/%02d", i), strings.Repeat("v", 1<<10))
	}
	c := pb.NewKVClient(s.dialNarrow(t))
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	for range 5 {
		if _, err := c.RangeStream(ctx, listAll()); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, func() error {
		if f := s.admission.Stats(); f.WaitingReads != 2 || f.Responses != 3*8<<20 {
			return fmt.Errorf("%+v", f)
		}
		return nil
	})
	stream, err := c.RangeStream(ctx, &pb.RangeRequest{Key: []byte("small/"), RangeEnd: []byte("small0")})
	got := new(pb.RangeStreamResponse)
	for err == nil {
		var chunk *pb.RangeStreamResponse
		chunk, err = stream.Recv()
		if err == nil {
			proto.Merge(got, chunk)
		}
	}
	if r := got.GetRangeResponse(); !errors.Is(err, io.EOF) || len(r.GetKvs()) != keys || r.GetCount() != keys {
		t.Errorf("%d keys, a count of %d, %v", len(r.GetKvs()), r.GetCount(), err)
	}
	cancel()
	s.expectReleased(t)
}

// A small read learns only when it is complete that its response has no room.
func TestCalls_WaitingReadsHoldNoResponse(t *testing.T) {
	const calls, responseBytes = 200, 4 * listValueBytes
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // it empties the pools of buffers
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	s := startSmall(t, 128<<20)
	s.resize(budget.Responses, 2<<20)
	page := listAll()
	page.RangeEnd = []byte("list/0004")
	txn := txnOf(&pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: page}})
	for method, r := range map[string]proto.Message{pb.KV_Range_FullMethodName: page, pb.KV_RangeStream_FullMethodName: page, pb.KV_Txn_FullMethodName: txn} {
		request, err := proto.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		before, conn := heap(), s.startStalledCalls(t, method, request, calls)
		eventually(t, func() error {
			if f := s.admission.Stats(); f.WaitingReads < calls-10 {
				return fmt.Errorf("%s: %+v", method, f)
			}
			return nil
		})
		if held := heap() - before; held > calls*responseBytes/2 {
			t.Errorf("%s: each waiting read holds %d bytes", method, held/calls)
		}
		_ = conn.Close()
		s.expectReleased(t)
	}
}
