// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/state"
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

func (s smallServer) raiseFormat(t *testing.T) {
	t.Helper()
	s.apply(t, state.MemberSetCommand(state.Identity{Root: true}, state.Member{ID: 42, Name: "one", Format: state.Format}))
	s.apply(t, state.FormatCommand(state.Format))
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
	for _, raised := range []bool{false, true} {
		s := startSmall(t, 256<<20)
		wantProposals := int64(0) // members of the old format would execute it
		if raised {
			s.raiseFormat(t)
			wantProposals = 1
		}
		c, proposals, before := pb.NewKVClient(s.dial(t)), s.countProposals(), s.revision()
		_, err := c.Txn(t.Context(), listing(100, "done"))
		if status.Code(err) != codes.ResourceExhausted || !strings.Contains(err.Error(), "128 MiB") || !strings.Contains(err.Error(), "split the request") {
			t.Errorf("format raised %v: %v", raised, err)
		}
		if s.revision() != before || proposals.Load() != wantProposals {
			t.Errorf("format raised %v: revision %d, want %d; %d proposals", raised, s.revision(), before, proposals.Load())
		}
		got, err := c.Txn(t.Context(), listing(1, "done"), grpc.MaxCallRecvMsgSize(2*listBytes))
		if err != nil || len(got.Responses[0].GetResponseRange().Kvs) != listKeys || got.Header.Revision != before+1 {
			t.Errorf("format raised %v, within the limit: %v", raised, err)
		}
		s.expectReleased(t)
	}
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
	s := smallServer{startServer(t, func(c *Config) { node.soloNode, c.Node = c.Node.(*soloNode), node })}
	c := pb.NewKVClient(s.dial(t))
	put(t, c, "list/1", make([]byte, 1<<20))
	s.raiseFormat(t)
	node.left.Store(2)
	got, err := c.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("list/"), RangeEnd: []byte("list0"), PrevKv: true})
	if err != nil || len(got.PrevKvs) != 1 || node.left.Load() != -1 {
		t.Errorf("%d keys, %v; %d proposals", len(got.GetPrevKvs()), err, 2-node.left.Load())
	}
	s.expectReleased(t)
}
