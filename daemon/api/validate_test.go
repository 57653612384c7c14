// SPDX-License-Identifier: Apache-2.0

package api

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func putKeyOp(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}}
}

func deleteRangeOp(key, end string) *pb.RequestOp {
	r := &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
}

func txnOp(success, failure []*pb.RequestOp) *pb.RequestOp {
	r := &pb.TxnRequest{Success: success, Failure: failure}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
}

func ops(o ...*pb.RequestOp) []*pb.RequestOp { return o }

func repeat(n int, op *pb.RequestOp) []*pb.RequestOp {
	out := make([]*pb.RequestOp, n)
	for i := range out {
		out[i] = op
	}
	return out
}

func TestValidate_RefusesLikeEtcd(t *testing.T) {
	key := []byte("k")
	txn := func(success ...*pb.RequestOp) error { return checkTxn(&pb.TxnRequest{Success: success}, 128) }
	cases := []struct {
		name      string
		got, want error
	}{
		{"range without a key", checkRange(&pb.RangeRequest{}), rpctypes.ErrGRPCEmptyKey},
		{"range of all keys", checkRange(&pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}), nil},
		{"unknown sort order", checkRange(&pb.RangeRequest{Key: key, SortOrder: 9}), rpctypes.ErrGRPCInvalidSortOption},
		{"negative sort order", checkRange(&pb.RangeRequest{Key: key, SortOrder: -1}), rpctypes.ErrGRPCInvalidSortOption},
		{"unknown sort target", checkRange(&pb.RangeRequest{Key: key, SortTarget: 5}), rpctypes.ErrGRPCInvalidSortOption},
		{"key is looked at before sorting", checkRange(&pb.RangeRequest{SortTarget: 5}), rpctypes.ErrGRPCEmptyKey},
		{"put without a key", checkPut(&pb.PutRequest{}), rpctypes.ErrGRPCEmptyKey},
		{"put without a value", checkPut(&pb.PutRequest{Key: key}), nil},
		{"value given and ignored", checkPut(&pb.PutRequest{Key: key, Value: key, IgnoreValue: true}), rpctypes.ErrGRPCValueProvided},
		{"lease given and ignored", checkPut(&pb.PutRequest{Key: key, Lease: 1, IgnoreLease: true}), rpctypes.ErrGRPCLeaseProvided},
		{"delete without a key", checkDeleteRange(&pb.DeleteRangeRequest{RangeEnd: key}), rpctypes.ErrGRPCEmptyKey},
		{"empty transaction", txn(), nil},
		{"as many operations as allowed", txn(repeat(128, putKeyOp("k"))...), nil},
		{"one operation too many", txn(repeat(129, putKeyOp("k"))...), rpctypes.ErrGRPCTooManyOps},
		{"too many compares", checkTxn(&pb.TxnRequest{Compare: make([]*pb.Compare, 3)}, 2), rpctypes.ErrGRPCTooManyOps},
		{"compare without a key", checkTxn(&pb.TxnRequest{Compare: []*pb.Compare{{}}}, 2), rpctypes.ErrGRPCEmptyKey},
		{"empty operation", txn(&pb.RequestOp{}), rpctypes.ErrGRPCKeyNotFound},
		{"missing operation", txn(nil), rpctypes.ErrGRPCKeyNotFound},
		{"bad range inside", txn(rangeOp(&pb.RangeRequest{})), rpctypes.ErrGRPCEmptyKey},
		{"range without content inside", txn(rangeOp(nil)), rpctypes.ErrGRPCEmptyKey},
		{"bad put in the failure branch", checkTxn(&pb.TxnRequest{Failure: ops(putKeyOp(""))}, 128), rpctypes.ErrGRPCEmptyKey},
		{"nested within the budget", checkTxn(&pb.TxnRequest{Success: ops(txnOp(ops(putKeyOp("a")), nil))}, 2), nil},
		{"nested beyond the budget", checkTxn(&pb.TxnRequest{Success: ops(txnOp(ops(putKeyOp("a")), nil))}, 1), rpctypes.ErrGRPCTooManyOps},
		{"nested and wide beyond the budget", txn(repeat(100, txnOp(repeat(29, putKeyOp("a")), nil))...), rpctypes.ErrGRPCTooManyOps},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if c.got != c.want {
				t.Fatalf("got %v, want %v", c.got, c.want)
			}
		})
	}
}

func TestValidate_RangeStreamTakesNoOrderButThatOfKeys(t *testing.T) {
	key := []byte("k")
	cases := []struct {
		name string
		r    *pb.RangeRequest
		want codes.Code
	}{
		{"plain", &pb.RangeRequest{Key: key}, codes.OK},
		{"ascending keys", &pb.RangeRequest{Key: key, SortOrder: pb.RangeRequest_ASCEND}, codes.OK},
		{"descending keys", &pb.RangeRequest{Key: key, SortOrder: pb.RangeRequest_DESCEND}, codes.Unimplemented},
		{"by version, without an order", &pb.RangeRequest{Key: key, SortTarget: pb.RangeRequest_VERSION}, codes.OK},
		{"by ascending version", &pb.RangeRequest{Key: key, SortTarget: pb.RangeRequest_VERSION, SortOrder: pb.RangeRequest_ASCEND}, codes.Unimplemented},
		{"filtered", &pb.RangeRequest{Key: key, MinModRevision: 1}, codes.Unimplemented},
		{"no key", &pb.RangeRequest{}, codes.InvalidArgument},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if got := status.Code(checkRangeStream(c.r)); got != c.want {
				t.Fatalf("got %v, want %v", got, c.want)
			}
		})
	}
}

func TestValidate_KeyIsWrittenOnceOnEveryPath(t *testing.T) {
	duplicate := rpctypes.ErrGRPCDuplicateKey
	var gap error // etcd accepts this transaction, although it puts and deletes a key
	cases := []struct {
		name string
		ops  []*pb.RequestOp
		want error
	}{
		{"two keys", ops(putKeyOp("a"), putKeyOp("b")), nil},
		{"same key twice", ops(putKeyOp("a"), putKeyOp("a")), duplicate},
		{"deleted and put", ops(deleteRangeOp("a", ""), putKeyOp("a")), duplicate},
		{"put and deleted after", ops(putKeyOp("a"), deleteRangeOp("a", "")), duplicate},
		{"put inside a deleted range", ops(deleteRangeOp("a", "c"), putKeyOp("b")), duplicate},
		{"put at the end of a deleted range", ops(deleteRangeOp("a", "c"), putKeyOp("c")), nil},
		{"put after a deleted key", ops(deleteRangeOp("a", ""), putKeyOp("a\x00")), nil},
		{"deleted twice", ops(deleteRangeOp("a", "c"), deleteRangeOp("b", "d")), nil},
		{"put inside the second of two ranges that meet", ops(deleteRangeOp("b", "c"), deleteRangeOp("a", "b"), putKeyOp("b1")), duplicate},
		{"end below the start", ops(deleteRangeOp("c", "a"), putKeyOp("b")), nil},
		{"from a key to the last", ops(deleteRangeOp("a", "\x00"), putKeyOp("b")), gap},
		{"below what is deleted to the last", ops(deleteRangeOp("b", "\x00"), putKeyOp("a")), nil},
		{"everything deleted", ops(deleteRangeOp("\x00", "\x00"), putKeyOp("b")), gap},
		{"to the last within another range", ops(deleteRangeOp("b", "c"), deleteRangeOp("a", "\x00"), deleteRangeOp("x", "y"), putKeyOp("z")), gap},
		{"to the last above another range", ops(deleteRangeOp("a", "b"), deleteRangeOp("d", "\x00"), putKeyOp("c")), nil},
		{"both branches of a nested transaction", ops(txnOp(ops(putKeyOp("a")), ops(putKeyOp("a")))), nil},
		{"nested and outside", ops(txnOp(ops(putKeyOp("a")), nil), putKeyOp("a")), duplicate},
		{"nested failure and outside", ops(txnOp(nil, ops(putKeyOp("a"))), putKeyOp("a")), duplicate},
		{"two nested", ops(txnOp(ops(putKeyOp("a")), nil), txnOp(ops(putKeyOp("a")), nil)), duplicate},
		{"failure of a later sibling", ops(txnOp(ops(putKeyOp("a")), nil), txnOp(nil, ops(putKeyOp("a")))), duplicate},
		{"nested deletion and a put outside", ops(txnOp(ops(deleteRangeOp("a", "c")), nil), putKeyOp("b")), duplicate},
		{"nested put and a deletion outside", ops(deleteRangeOp("a", "c"), txnOp(ops(putKeyOp("b")), nil)), duplicate},
		{"nested put and the deletion of an earlier sibling", ops(txnOp(ops(deleteRangeOp("a", "c")), nil), txnOp(ops(putKeyOp("b")), nil)), duplicate},
		{"nested put and the deletion of a later sibling", ops(txnOp(ops(putKeyOp("b")), nil), txnOp(ops(deleteRangeOp("a", "c")), nil)), gap},
		{"nested put and the deletion of a later sibling's failure", ops(txnOp(nil, ops(putKeyOp("b"))), txnOp(nil, ops(deleteRangeOp("a", "\x00")))), gap},
		{"put in one branch and deleted in the other", ops(txnOp(ops(putKeyOp("b")), ops(deleteRangeOp("a", "c")))), nil},
		{"nested twice", ops(txnOp(ops(txnOp(ops(putKeyOp("a")), nil)), nil), putKeyOp("a")), duplicate},
		{"bad inside a nested one", ops(txnOp(ops(putKeyOp("a"), putKeyOp("a")), nil)), duplicate},
		{"empty operations", ops(nil, &pb.RequestOp{}), nil},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if _, err := checkOverlap(c.ops); err != c.want {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}
