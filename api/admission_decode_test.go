// SPDX-License-Identifier: Apache-2.0

package api

import (
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

func nestedTxn(r *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
}

func TestAdmission_TransactionCountsItsDecodedSize(t *testing.T) {
	s := smallServer{startServer(t, func(c *Config) { c.MemoryBytes = 16 << 20 })}
	c := pb.NewKVClient(s.dial(t))
	inner := nestedTxn(&pb.TxnRequest{Compare: slices.Repeat([]*pb.Compare{notCreated([]byte("k"))}, 64)})
	_, err := c.Txn(t.Context(), &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{inner}, 64)})
	wantStatus(t, "4,096 compares", err, errTooManyTxnParts)
	_, err = c.Txn(t.Context(), &pb.TxnRequest{Success: slices.Repeat([]*pb.RequestOp{inner}, 16)})
	wantStatus(t, "1,024 compares", err, nil)
	s.expectReleased(t)
}

func decodedParts(r *pb.TxnRequest) int {
	n := len(r.GetCompare())
	for _, op := range slices.Concat(r.GetSuccess(), r.GetFailure()) {
		n += 1 + decodedParts(op.GetRequestTxn())
	}
	return n
}

func FuzzCountTxnParts(f *testing.F) {
	inner := &pb.TxnRequest{Compare: []*pb.Compare{{}, notCreated([]byte("k"))}, Success: []*pb.RequestOp{deleteOp([]byte("k"))}}
	seed, _ := proto.Marshal(&pb.TxnRequest{Failure: []*pb.RequestOp{{}, nestedTxn(inner)}})
	f.Add(seed)
	f.Add(seed[:len(seed)-1])
	f.Fuzz(func(t *testing.T, encoded []byte) {
		parts, r := countTxnParts(encoded, 0), new(pb.TxnRequest)
		if proto.Unmarshal(encoded, r) == nil && parts < decodedParts(r) || parts > len(encoded)/2 {
			t.Errorf("counted %d parts of %d", parts, decodedParts(r))
		}
	})
}
