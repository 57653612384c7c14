// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"fmt"
	"runtime"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// gRPC drops the response of a canceled call without returning its buffer.
func TestWriteResponses_AreReleasedWhenGRPCDropsThem(t *testing.T) {
	a := newController()
	from := a.user("alice")
	payload := make([]byte, 2*wire.MaxCopiedBytes)
	a.CountResponse(from, payload).Put(&payload)
	a.CountResponse(from, payload)
	testprocess.Eventually(t, "both responses are released once", func() error {
		runtime.GC()
		if unsent := a.Stats().Responses; unsent != 0 {
			return fmt.Errorf("%d bytes are counted", unsent)
		}
		return nil
	})
}

// Otherwise the third contender on a connection would wait for the slots of lists.
func TestLargestResponse_OfALockIsItsRecords(t *testing.T) {
	rangeOp := func(r *pb.RangeRequest) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
	}
	oldest := &pb.RangeRequest{Key: []byte("lock/"), RangeEnd: []byte("lock0"), Limit: 1, SortTarget: pb.RangeRequest_CREATE}
	lock := &pb.TxnRequest{Failure: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: []byte("lock/1")}), rangeOp(oldest)}}
	list := &pb.TxnRequest{Success: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")})}}
	if a, b := largestResponse(lock, 1), largestResponse(list, 1); a != 2 || b != state.MaxReadCost {
		t.Errorf("%d and %d bytes, want 2 and the budget of a write", a, b)
	}
}
