// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/state"
)

// listing returns a transaction that reads the list n times, and then puts a key
// unless that is empty.
func listing(n int, key string) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for range n {
		r.Success = append(r.Success, rangeOp(listAll()))
	}
	if key != "" {
		r.Success = append(r.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}})
	}
	return r
}

func (s smallServer) countProposals() *atomic.Int64 {
	n := new(atomic.Int64)
	s.node.fail(nodeFaults{onPropose: func([]byte) { n.Add(1) }})
	return n
}

func TestAdmission_NestedReadsAreNotProposed(t *testing.T) {
	s := startSmall(t, 256<<20)
	c, proposals := pb.NewKVClient(s.dial(t)), s.countProposals()
	for n, want := range map[int]codes.Code{1: codes.OK, 100: codes.ResourceExhausted} {
		r := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: listing(n, "")}}}}
		if _, err := c.Txn(t.Context(), r, grpc.MaxCallRecvMsgSize(2*listBytes)); status.Code(err) != want || proposals.Load() != 0 {
			t.Errorf("%d ranges: %v, %d proposals", n, err, proposals.Load())
		}
	}
	s.expectReleased(t)
}

func TestAdmission_WriteThatReadsTooMuchIsRefusedWithAdvice(t *testing.T) {
	s := startSmall(t, 4<<30) // with spare room for any response
	c, proposals, before := pb.NewKVClient(s.dial(t)), s.countProposals(), s.replica.revision()
	_, err := c.Txn(t.Context(), listing(100, "done"))
	if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), "128 MiB") || !strings.Contains(err.Error(), "split the request") {
		t.Error(err)
	}
	if s.replica.revision() != before || proposals.Load() != 1 {
		t.Errorf("revision %d, want %d; %d proposals", s.replica.revision(), before, proposals.Load())
	}
	got, err := c.Txn(t.Context(), listing(1, "done"), grpc.MaxCallRecvMsgSize(2*listBytes))
	if err != nil || len(got.Responses[0].GetResponseRange().Kvs) != listKeys || got.Header.Revision != before+1 {
		t.Errorf("within the limit: %v", err)
	}
	s.expectReleased(t)
}

// crowdedNode puts a command before each of the next proposals, in its entry.
type crowdedNode struct {
	*soloNode
	before []byte
	left   atomic.Int64
}

func (n *crowdedNode) Propose(ctx context.Context, command []byte) ([]byte, error) {
	if n.left.Add(-1) < 0 {
		return n.soloNode.Propose(ctx, command)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.index++
	return n.machine.Apply([]state.Entry{{Index: n.index, Commands: [][]byte{n.before, command}}})[1], nil
}

func TestAdmission_WriteInAFullEntryIsProposedAgain(t *testing.T) {
	node := &crowdedNode{before: state.TxnCommand(state.Identity{Root: true}, listing(64, "other"))}
	s := smallServer{startServer(t, func(c *Config) {
		node.soloNode, c.Node, c.RequestTimeout = c.Node.(*soloNode), node, time.Hour // a full entry takes seconds
	})}
	c := pb.NewKVClient(s.dial(t))
	put(t, c, "list/1", make([]byte, 1<<20))
	node.left.Store(2)
	got, err := c.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("list/"), RangeEnd: []byte("list0"), PrevKv: true})
	if err != nil || len(got.PrevKvs) != 1 || node.left.Load() != -1 {
		t.Errorf("%d keys, %v; %d proposals", len(got.GetPrevKvs()), err, 2-node.left.Load())
	}
	s.expectReleased(t)
}

// sendUnread sends a transaction whose response the client does not read.
func sendUnread(t *testing.T, conn *grpc.ClientConn, r *pb.TxnRequest) grpc.ClientStream {
	t.Helper()
	stream, err := conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, pb.KV_Txn_FullMethodName, grpc.MaxCallRecvMsgSize(state.MaxReadCost))
	if err == nil {
		err = errors.Join(stream.SendMsg(r), stream.CloseSend())
	}
	if err != nil {
		t.Fatal(err)
	}
	return stream
}

// executeUnread is sendUnread that waits until the transaction was executed.
func executeUnread(t *testing.T, conn *grpc.ClientConn, r *pb.TxnRequest) grpc.ClientStream {
	t.Helper()
	stream := sendUnread(t, conn, r)
	if _, err := stream.Header(); err != nil {
		t.Fatal(err)
	}
	return stream
}

// gettingLarge stores a key, and returns a write of few keys that reads 3 MiB.
func (s smallServer) gettingLarge(t *testing.T) *pb.TxnRequest {
	put(t, pb.NewKVClient(s.dial(t)), "large", make([]byte, 1<<20))
	r, get := listing(0, "done"), rangeOp(&pb.RangeRequest{Key: []byte("large")})
	r.Success = append(r.Success, get, get, get)
	return r
}

func (s smallServer) expectWaitingWrite(t *testing.T) {
	t.Helper()
	eventually(t, func() error {
		if n := s.admission.Stats().WaitingReads; n != 1 {
			return fmt.Errorf("%d writes wait for memory, want 1", n)
		}
		return nil
	})
}

func TestAdmission_WritesWaitForUnreadResponsesOfTheirConnection(t *testing.T) {
	s := startSmall(t, 32<<20) // a connection gets one response
	r, conn := s.gettingLarge(t), s.dialNarrow(t)
	streams := []grpc.ClientStream{executeUnread(t, conn, r)}
	proposals := s.countProposals()
	streams = append(streams, sendUnread(t, conn, r))
	s.expectWaitingWrite(t)
	if n := proposals.Load(); n != 0 {
		t.Errorf("%d proposals", n)
	}
	for _, stream := range streams {
		if err := stream.RecvMsg(new(pb.TxnResponse)); err != nil {
			t.Error(err)
		}
	}
	s.expectReleased(t)
}

func TestAdmission_BurstOfWritesWaitsBeforeAnyResponseExists(t *testing.T) {
	s := startSmall(t, 80<<20)
	r, conn := s.gettingLarge(t), s.dial(t)
	held, resume := context.WithCancel(t.Context())
	defer resume()
	s.node.fail(nodeFaults{onPropose: func([]byte) { <-held.Done() }})
	var streams []grpc.ClientStream
	for range 4 { // three use up the share
		streams = append(streams, sendUnread(t, conn, r))
	}
	s.expectWaitingWrite(t)
	resume()
	var reading sync.WaitGroup
	for _, stream := range streams {
		reading.Go(func() {
			if err := stream.RecvMsg(new(pb.TxnResponse)); err != nil {
				t.Error(err)
			}
		})
	}
	reading.Wait()
	s.expectReleased(t)
}

func TestAdmission_UnreadResponseOfAWriteDoesNotBlockOtherConnections(t *testing.T) {
	s := startSmall(t, 512<<20)
	s.limit(func(l *admission.Limits) { l.Pools.Fix(budget.Oversize, 0) })
	c, large := pb.NewKVClient(s.dial(t)), grpc.MaxCallRecvMsgSize(2*listBytes)
	before := s.replica.revision()
	_, err := c.Txn(t.Context(), listing(9, "done"))
	wantStatus(t, "a response that never fits", err, admission.ErrWriteTooLarge)
	if s.replica.revision() != before {
		t.Error("the refused write was executed")
	}
	executeUnread(t, s.dialNarrow(t), listing(8, "done")) // all that a connection gets
	if _, err := c.Range(t.Context(), listAll(), large); err != nil {
		t.Errorf("a list: %v", err)
	}
	if _, err := c.Txn(t.Context(), listing(1, "done"), large); err != nil {
		t.Errorf("a write with a list: %v", err)
	}
}

func TestAdmission_OnlyWritesWithLargeResponsesWaitForTheirQuota(t *testing.T) {
	s := startSmall(t, 64<<20)
	s.resize(budget.Responses, 13<<20) // for three responses
	r, c := s.gettingLarge(t), pb.NewKVClient(s.dial(t))
	for i := range 5 { // long keys stand for many
		put(t, c, fmt.Sprint("job/", i, strings.Repeat("k", 1<<20)), nil)
	}
	var conns []*grpc.ClientConn
	for range 3 {
		conns = append(conns, s.dialNarrow(t))
		executeUnread(t, conns[len(conns)-1], r)
	}
	waiting := sendUnread(t, s.dial(t), r)
	s.expectWaitingWrite(t)
	if got, err := c.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("job/"), RangeEnd: []byte("job0")}); got.GetDeleted() != 5 {
		t.Errorf("a delete without previous values: %v, %v", got, err)
	}
	for _, conn := range conns {
		_ = conn.Close() // releases its response
	}
	if err := waiting.RecvMsg(new(pb.TxnResponse)); err != nil {
		t.Error(err)
	}
	s.expectReleased(t)
}
