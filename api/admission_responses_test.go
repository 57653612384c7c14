// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"runtime"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/internal/testprocess"
)

// gRPC drops the response of a canceled call without returning its buffer.
func TestWriteResponses_AreReleasedWhenGRPCDropsThem(t *testing.T) {
	s := startServer(t, nil)
	u := s.admission.newUsage(&s.admission.network, 1)
	payload := make([]byte, 2*wire.MaxCopiedBytes)
	u.countResponse(payload).Put(&payload)
	u.countResponse(payload)
	testprocess.Eventually(t, "both responses are released once", func() error {
		runtime.GC()
		if unsent := u.responses.unsent.Load(); unsent != 0 {
			return fmt.Errorf("%d bytes are counted", unsent)
		}
		return nil
	})
}

// Otherwise the third contender on a connection would wait for the slots of lists.
func TestUnmeasuredWeight_OfALockIsItsRecords(t *testing.T) {
	lock := &pb.TxnRequest{Failure: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: []byte("lock/1")}), rangeOp(oldestKey("lock/"))}}
	list := &pb.TxnRequest{Success: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")})}}
	if a, b := unmeasuredWeight(lock), unmeasuredWeight(list); a != 2 || b != manyRecords {
		t.Errorf("weights %d and %d, want 2 and %d", a, b, manyRecords)
	}
}
