// SPDX-License-Identifier: Apache-2.0

package api

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
)

func TestMayHaveDeleted_IsFalseOnlyIfCertain(t *testing.T) {
	deleted := func(n int64) *pb.TxnResponse {
		return &pb.TxnResponse{Responses: []*pb.ResponseOp{{Response: &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: &pb.DeleteRangeResponse{Deleted: n}}}}}
	}
	nested := &pb.TxnResponse{Responses: []*pb.ResponseOp{{Response: &pb.ResponseOp_ResponseTxn{ResponseTxn: deleted(1)}}}}
	conditional := &pb.TxnRequest{Compare: []*pb.Compare{{}}}
	for name, c := range map[string]struct {
		txn      *pb.TxnRequest
		response *pb.TxnResponse
		err      error
		want     bool
	}{
		"unconditional":    {new(pb.TxnRequest), nil, nil, true},
		"condition held":   {conditional, deleted(3), nil, true},
		"nested":           {conditional, nested, nil, true},
		"response dropped": {conditional, nil, state.ErrNoResponse, true},
		"timeout":          {conditional, nil, rpctypes.ErrGRPCTimeout, true},
		"no key":           {conditional, deleted(0), nil, false},
		"condition failed": {conditional, nil, nil, false},
		"dead branch":      {&pb.TxnRequest{Failure: []*pb.RequestOp{{}}}, nil, nil, false},
		"denied":           {conditional, nil, auth.ErrDenied, false},
		"too large":        {conditional, nil, rpctypes.ErrGRPCRequestTooLarge, false},
	} {
		payload, err := proto.Marshal(c.response)
		if err != nil {
			t.Fatal(err)
		}
		if got := mayHaveDeleted(c.txn, state.Reply{Payload: payload}, c.err); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
