// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

func decodedParts(r *pb.TxnRequest) int {
	n := len(r.GetCompare())
	for _, op := range slices.Concat(r.GetSuccess(), r.GetFailure()) {
		n += 1 + decodedParts(op.GetRequestTxn())
	}
	return n
}

func FuzzCountTxnParts(f *testing.F) {
	remove := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("k")}}}
	inner := &pb.TxnRequest{Compare: []*pb.Compare{{}, {Key: []byte("k"), Target: pb.Compare_CREATE}}, Success: []*pb.RequestOp{remove}}
	seed, _ := proto.Marshal(&pb.TxnRequest{Failure: []*pb.RequestOp{{}, {Request: &pb.RequestOp_RequestTxn{RequestTxn: inner}}}})
	f.Add(seed)
	f.Add(seed[:len(seed)-1])
	f.Fuzz(func(t *testing.T, encoded []byte) {
		parts, r := countTxnParts(encoded, 0), new(pb.TxnRequest)
		if proto.Unmarshal(encoded, r) == nil && parts < decodedParts(r) || parts > len(encoded)/2 {
			t.Errorf("counted %d parts of %d", parts, decodedParts(r))
		}
	})
}
