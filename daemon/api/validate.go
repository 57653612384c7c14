// SPDX-License-Identifier: Apache-2.0

package api

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/keyrange"
)

// The checks in this file are etcd's, in the same order and with the same codes
// and texts: clients tell errors apart by their text.

func checkRange(r *pb.RangeRequest) error {
	if len(r.GetKey()) == 0 {
		return rpctypes.ErrGRPCEmptyKey
	}
	if _, known := pb.RangeRequest_SortOrder_name[int32(r.GetSortOrder())]; !known {
		return rpctypes.ErrGRPCInvalidSortOption
	}
	if _, known := pb.RangeRequest_SortTarget_name[int32(r.GetSortTarget())]; !known {
		return rpctypes.ErrGRPCInvalidSortOption
	}
	return nil
}

// checkRangeStream refuses requests that cannot be served in chunks. Clients
// take Unimplemented as the advice to use Range instead.
func checkRangeStream(r *pb.RangeRequest) error {
	if err := checkRange(r); err != nil {
		return err
	}
	inOrder := r.GetSortOrder() == pb.RangeRequest_NONE || r.GetSortTarget() == pb.RangeRequest_KEY && r.GetSortOrder() == pb.RangeRequest_ASCEND
	if !inOrder {
		return status.Error(codes.Unimplemented, "RangeStream does not support custom sort orders")
	}
	if r.GetMinModRevision() != 0 || r.GetMaxModRevision() != 0 ||
		r.GetMinCreateRevision() != 0 || r.GetMaxCreateRevision() != 0 {
		return status.Error(codes.Unimplemented, "RangeStream does not support revision filters")
	}
	return nil
}

func checkPut(r *pb.PutRequest) error {
	switch {
	case len(r.GetKey()) == 0:
		return rpctypes.ErrGRPCEmptyKey
	case r.GetIgnoreValue() && len(r.GetValue()) != 0:
		return rpctypes.ErrGRPCValueProvided
	case r.GetIgnoreLease() && r.GetLease() != 0:
		return rpctypes.ErrGRPCLeaseProvided
	}
	return nil
}

func checkDeleteRange(r *pb.DeleteRangeRequest) error {
	if len(r.GetKey()) == 0 {
		return rpctypes.ErrGRPCEmptyKey
	}
	return nil
}

// checkTxn checks a transaction and its nested ones. A nested transaction may
// have as many operations as its parents leave of the limit, which also limits
// the depth.
func checkTxn(r *pb.TxnRequest, budget int) error {
	ops := max(len(r.GetCompare()), len(r.GetSuccess()), len(r.GetFailure()))
	if ops > budget {
		return rpctypes.ErrGRPCTooManyOps
	}
	for _, c := range r.GetCompare() {
		if len(c.GetKey()) == 0 {
			return rpctypes.ErrGRPCEmptyKey
		}
	}
	for _, branch := range [][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range branch {
			if err := checkOp(op, budget-ops); err != nil {
				return err
			}
		}
	}
	return nil
}

func checkOp(op *pb.RequestOp, budget int) error {
	switch request := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		return checkRange(request.RequestRange)
	case *pb.RequestOp_RequestPut:
		return checkPut(request.RequestPut)
	case *pb.RequestOp_RequestDeleteRange:
		return checkDeleteRange(request.RequestDeleteRange)
	case *pb.RequestOp_RequestTxn:
		return checkTxn(request.RequestTxn, budget)
	}
	return rpctypes.ErrGRPCKeyNotFound
}

// etcd refuses a transaction that changes a key twice on a path through it, with
// two gaps: it does not see that a range ending in "\x00" is open, nor that a
// nested transaction deletes what an earlier sibling has put. Applications rely on
// the second. The checks below have the same gaps.

type writeSet struct {
	puts    map[string]struct{}
	deletes keyrange.Set
}

// checkOverlap refuses a branch that puts a key twice, or puts a key that it
// deletes.
func checkOverlap(ops []*pb.RequestOp) (writeSet, error) {
	t := writeSet{puts: make(map[string]struct{}), deletes: deletedRanges(ops)}
	for _, op := range ops {
		nested := op.GetRequestTxn()
		if nested == nil {
			continue
		}
		if err := t.addNested(nested); err != nil {
			return t, err
		}
	}
	for _, op := range ops {
		put := op.GetRequestPut()
		if put == nil {
			continue
		}
		key := string(put.Key)
		if _, twice := t.puts[key]; twice || t.deletes.Contains(put.Key) {
			return t, rpctypes.ErrGRPCDuplicateKey
		}
		t.puts[key] = struct{}{}
	}
	return t, nil
}

// addNested adds both branches of a nested transaction. Only one of them runs,
// so both may put the same key.
func (t *writeSet) addNested(nested *pb.TxnRequest) error {
	success, err := checkOverlap(nested.GetSuccess())
	if err != nil {
		return err
	}
	failure, err := checkOverlap(nested.GetFailure())
	if err != nil {
		return err
	}
	for key := range success.puts {
		if _, twice := t.puts[key]; twice || t.deletes.Contains([]byte(key)) {
			return rpctypes.ErrGRPCDuplicateKey
		}
		t.puts[key] = struct{}{}
	}
	for key := range failure.puts {
		_, twice := t.puts[key]
		_, exclusive := success.puts[key]
		if (twice && !exclusive) || t.deletes.Contains([]byte(key)) {
			return rpctypes.ErrGRPCDuplicateKey
		}
		t.puts[key] = struct{}{}
	}
	t.deletes = keyrange.Union(t.deletes, keyrange.Union(success.deletes, failure.deletes))
	return nil
}

// deletedRanges returns a set, because a list would take quadratic time for a request
// that is full of nested deletions.
func deletedRanges(ops []*pb.RequestOp) keyrange.Set {
	var all []keyrange.Interval
	for _, op := range ops {
		r := op.GetRequestDeleteRange()
		if r == nil {
			continue
		}
		if keys := keyrange.Of(r.Key, r.RangeEnd); !keys.Empty() && keys.To != nil {
			all = append(all, keys)
		}
	}
	return keyrange.Merge(all)
}

func (r *replica) checkTxn(txn *pb.TxnRequest) error {
	if err := checkTxn(txn, r.limits.Load().MaxTxnOps); err != nil {
		return err
	}
	if _, err := checkOverlap(txn.Success); err != nil {
		return err
	}
	_, err := checkOverlap(txn.Failure)
	return err
}
