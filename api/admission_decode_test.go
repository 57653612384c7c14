// SPDX-License-Identifier: Apache-2.0

package api

import (
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/api/internal/admission"
)

func nestedTxn(r *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
}

func TestAdmission_TransactionCountsItsDecodedSize(t *testing.T) {
	s := smallServer{startServer(t, func(c *Config) { c.MemoryBytes = 8 << 20 })}
	c := pb.NewKVClient(s.dial(t))
	inner := nestedTxn(&pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{notCreated([]byte("k"))}, 64)})
	_, err := c.Txn(t.Context(), &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{inner}, 64)})
	wantStatus(t, "4,096 compares", err, admission.ErrTooManyTxnParts)
	_, err = c.Txn(t.Context(), &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{inner}, 16)})
	wantStatus(t, "1,024 compares", err, nil)
	s.expectReleased(t)
}
