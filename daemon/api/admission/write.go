// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/state"
)

// Writes that read, such as transactions with ranges, have a budget in apply (see
// package state). A response cannot be refused once the write is applied, so its memory is
// reserved first. A write is proposed at once while none exceeds the budget and there is
// spare room for the largest response that it can have. Otherwise, and in a cluster whose
// format has no budget, it is first measured as a read:
//
//	measure ── over the limit: refused, and not in the log
//	   │ small ─────────────────────────────────────────── propose
//	   └ costly ── wait for memory and for other costly ones ─┘ ▲
//	                                        its entry was full ─┘
const (
	// costlyWritesCost is what the costly writes of one queue may read at a
	// time. One that costs more runs alone.
	costlyWritesCost = state.MaxReadCost / 8
	// measureTime is how long writes are measured after one was over the budget.
	measureTime = 10 * time.Second
)

// ErrWriteTooLarge refuses a write before it is executed.
var ErrWriteTooLarge = status.Error(codes.ResourceExhausted,
	"cleat: the response to this write needs more memory than this member allows for one: read with Range, split the request, or raise memory-bytes")

type writeAdmission struct {
	// Costly writes up to smallBytes do not queue behind heavier ones.
	moderate, heavy *semaphore.Weighted

	measureUntil atomic.Int64 // Unix time in nanoseconds
}

// StartMeasuring is called when a write was over its budget.
func (a *Controller) StartMeasuring() {
	a.writes.measureUntil.Store(time.Now().Add(measureTime).UnixNano())
}

// TryUnmeasured admits a write that began at start without measuring it. The caller then
// passes reserved to ReleaseUnmeasured. A write that may read many keys must be measured
// if a recent write was over the budget of Apply.
func (a *Controller) TryUnmeasured(from *Caller, txn *pb.TxnRequest, start time.Time) (reserved int64, ok bool) {
	measuring := start.UnixNano() <= a.writes.measureUntil.Load()
	if measuring && !state.ReadsFewKeys(txn) {
		return 0, false
	}
	reserved = largestResponse(txn, a.maxMessageBytes.Load()) * from.usage.copies
	return reserved, reserved == 0 || from.usage.memory.Take(budget.Responses, budget.Spare, reserved)
}

// ReleaseUnmeasured is called once the response of such a write is counted.
func (a *Controller) ReleaseUnmeasured(from *Caller, reserved int64) {
	if reserved > 0 {
		from.usage.release(budget.Responses, reserved)
	}
}

// largestResponse returns how many bytes of records a transaction may return.
func largestResponse(r *pb.TxnRequest, recordBytes int64) (most int64) {
	for _, ops := range [][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		var n int64
		for _, op := range ops {
			get, remove := op.GetRequestRange(), op.GetRequestDeleteRange()
			switch {
			case op.GetRequestTxn() != nil:
				n += largestResponse(op.GetRequestTxn(), recordBytes)
			case len(get.GetRangeEnd()) > 0 && get.Limit != 1, len(remove.GetRangeEnd()) > 0 && remove.PrevKv:
				return state.MaxReadCost
			case get != nil, remove.GetPrevKv(), op.GetRequestPut().GetPrevKv():
				n += recordBytes
			}
		}
		most = max(most, n)
	}
	return min(most, state.MaxReadCost)
}

// AdmitWrite waits until a measured write may be proposed: for the memory of its
// response, and then for other costly writes.
func (a *Controller) AdmitWrite(ctx context.Context, from *Caller, e state.Estimate) (release func(), err error) {
	u := from.usage
	if e.Cost <= state.SmallReadCost {
		return func() {}, nil
	}
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	pool, reserved := budget.Responses, int64(0)
	if e.ResponseBytes > wire.MaxCopiedBytes {
		reserved = e.ResponseBytes * u.copies
		pool = a.responsePool(reserved)
		if pool == budget.Oversize {
			reserved += e.ResponseBytes // apply joins the parts of a response, and no free part of a pool covers them
		}
		if reserved > a.largest(pool) {
			return nil, a.shed.refuse(shedLarge, ErrWriteTooLarge)
		}
		if err := u.memory.Await(ctx, pool, budget.RankOf(reserved), reserved); err != nil {
			return nil, a.Refusal(err)
		}
	}
	queue, weight := a.writes.moderate, min(e.Cost, costlyWritesCost)
	if e.Cost > smallBytes {
		queue = a.writes.heavy
	}
	if queue.Acquire(ctx, weight) != nil {
		u.release(pool, reserved)
		return nil, a.Refusal(context.Cause(ctx))
	}
	return func() { queue.Release(weight); u.release(pool, reserved) }, nil
}

// CountResponse counts a write's response until gRPC returns it to the pool, or drops it.
func (a *Controller) CountResponse(from *Caller, payload []byte) mem.BufferPool {
	u := from.usage
	bytes := int64(cap(payload)) * u.copies
	pool := a.responsePool(bytes)
	u.memory.Force(pool, bytes)
	return newResponsePool(func() { u.release(pool, bytes) })
}
