// SPDX-License-Identifier: Apache-2.0

package api

import (
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"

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

// The gateway decodes a request before the limits of a transaction apply.
func TestAdmission_JSONCountsItsObjects(t *testing.T) {
	s := smallServer{startServer(t, func(c *Config) { c.MemoryBytes = 8 << 20 })}
	_, body := s.post(t, "/v3/kv/txn", `{"compare":[`+strings.Repeat("{},", 30_000)+`{}]}`)
	if want := status.Convert(admission.ErrTooManyOpen).Message(); !strings.Contains(body, want) {
		t.Errorf("got %.200s", body)
	}
}
