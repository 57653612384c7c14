// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"math"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/state"
)

// DeleteQuota limits the disk space that deletes take until they are compacted. Costs
// are those of [state.Machine.DeleteCost]. Its methods are called concurrently.
type DeleteQuota interface {
	// Limit returns the highest cost of a delete that reads a range or a lease. It is
	// zero if deleting all keys would fit, so that nothing needs to be measured. short
	// says that disks are below their reserve.
	Limit() (cost int64, short bool)
	// Reserve counts a delete if it fits. The caller calls done after the proposal, with
	// false if it certainly deleted nothing.
	Reserve(cost int64) (done func(deleted bool), ok bool)
}

// admitDeletes refuses a transaction if the disks have no space for its deletes.
// Otherwise the caller calls done, unless it is nil, after the proposal. If done is not nil,
// admitDeletes may have waited behind large reads.
func (w *writer) admitDeletes(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest) (done func(deleted bool), err error) {
	limit, short := w.deleteLimit()
	if limit == 0 {
		return nil, nil
	}
	deletes, ranges := state.Deletes(txn)
	switch {
	case !deletes:
		return nil, nil
	case ranges:
		return w.admitMeasured(ctx, c, short, func(step func(int) error) (int64, error) {
			cost, err := w.machine.DeleteCost(id, txn, limit, step)
			if err == nil && cost > limit { // the cost is incomplete
				err = rpctypes.ErrGRPCNoSpace
			}
			return cost, err
		})
	}
	cost, err := w.machine.DeleteCost(id, txn, math.MaxInt64, nil)
	if err != nil {
		return nil, err
	}
	return w.reserveDelete(cost)
}

// admitRevocation is admitDeletes for the keys of a lease.
func (w *writer) admitRevocation(ctx context.Context, c call, id state.Identity, lease int64) (done func(deleted bool), err error) {
	limit, short := w.deleteLimit()
	if limit == 0 {
		return nil, nil
	}
	return w.admitMeasured(ctx, c, short, func(func(int) error) (int64, error) {
		if w.machine.MayRenew(id, lease) != nil { // a revocation needs the same permissions, and is denied
			return 0, nil
		}
		return w.machine.RevokeCost(lease)
	})
}

// admitMeasured measures a delete as a read with admission. A member that lags would
// miss keys, so it catches up first if disks are short.
func (w *writer) admitMeasured(ctx context.Context, c call, short bool, measure func(step func(int) error) (int64, error)) (done func(deleted bool), err error) {
	if short {
		if err := w.sync(ctx, c.start); err != nil {
			return nil, err
		}
	}
	var cost int64
	err = w.measure(ctx, c, func(step func(int) error) (err error) {
		cost, err = measure(step)
		return err
	})
	if err != nil {
		return nil, err
	}
	return w.reserveDelete(cost)
}

func (w *writer) deleteLimit() (cost int64, short bool) {
	if w.deletes == nil {
		return 0, false
	}
	return w.deletes.Limit()
}

func (w *writer) reserveDelete(cost int64) (done func(deleted bool), err error) {
	done, ok := w.deletes.Reserve(cost)
	if !ok {
		return nil, rpctypes.ErrGRPCNoSpace
	}
	return done, nil
}

// mayHaveDeleted is false for a transaction that failed or took a branch without deletes.
func mayHaveDeleted(txn *pb.TxnRequest, reply state.Reply, err error) bool {
	if err != nil {
		return mayHaveRun(err)
	}
	nested := func(op *pb.RequestOp) bool { return op.GetRequestTxn() != nil }
	if len(txn.Compare)+len(txn.Failure) == 0 && !slices.ContainsFunc(txn.Success, nested) { // it may be a DeleteRange, with another payload
		return true
	}
	response := new(pb.TxnResponse)
	return proto.Unmarshal(reply.Payload, response) != nil || hasDeleted(response)
}

// mayHaveRun is false for the error of a command that certainly changed nothing.
func mayHaveRun(err error) bool {
	return !state.ChangedNothing(err) && !errors.Is(err, rpctypes.ErrGRPCRequestTooLarge)
}

func hasDeleted(r *pb.TxnResponse) bool {
	return slices.ContainsFunc(r.GetResponses(), func(op *pb.ResponseOp) bool {
		return op.GetResponseDeleteRange().GetDeleted() > 0 || hasDeleted(op.GetResponseTxn())
	})
}
