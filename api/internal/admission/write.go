// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/semaphore"

	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/state"
)

// Writes that read, such as transactions with ranges, have a budget in apply (see
// package state). They are proposed at once while none exceeds it and there is room
// for their responses (see writeResponses). Otherwise, and in a cluster whose format
// has no budget, a write is first measured as a read:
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
	// maxUnmeasured limits the weight of one connection's writes that are in
	// flight with responses of unknown size. Further ones are measured.
	maxUnmeasured = 256
	// manyRecords is the weight of a write that may return more than two records.
	manyRecords = maxUnmeasured / 2
)

type writeAdmission struct {
	// Costly writes up to smallBytes do not queue behind heavier ones.
	moderate, heavy *semaphore.Weighted

	measureUntil atomic.Int64 // Unix time in nanoseconds
}

// StartMeasuring is called when a write was over its budget.
func (a *Controller) StartMeasuring() {
	a.writes.measureUntil.Store(time.Now().Add(measureTime).UnixNano())
}

// TryUnmeasured admits a write that began at start without measuring it, if its connection
// has room for a response of unknown size. The caller then passes weight to
// ReleaseUnmeasured. A write that may read many keys must be measured if Apply has no
// budget, or if a recent write was over it.
func (a *Controller) TryUnmeasured(from *Caller, txn *pb.TxnRequest, start time.Time, hasBudget bool) (weight int64, ok bool) {
	calm := hasBudget && start.UnixNano() > a.writes.measureUntil.Load()
	if !calm && !state.ReadsFewKeys(txn) {
		return 0, false
	}
	weight = unmeasuredWeight(txn)
	return weight, from.usage.responses.tryUnmeasured(weight)
}

// ReleaseUnmeasured is called once the response of such a write is counted.
func (a *Controller) ReleaseUnmeasured(from *Caller, weight int64) {
	from.usage.responses.unmeasured.Add(-weight)
}

// AdmitWrite waits until a measured write may be proposed: for the memory of its
// response, and then for other costly writes.
func (a *Controller) AdmitWrite(ctx context.Context, from *Caller, e state.Estimate) (release func(), err error) {
	u := from.usage
	if e.Cost <= state.SmallReadCost {
		return func() {}, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, a.limits.Load().ReadTimeout, errReadTimeout)
	defer cancel()
	var reserved int64
	if e.ResponseBytes > wire.MaxCopiedBytes {
		reserved = e.ResponseBytes * u.copies
		if err := u.responses.reserve(ctx, reserved); err != nil {
			return nil, a.Refusal(err)
		}
	}
	queue, weight := a.writes.moderate, min(e.Cost, costlyWritesCost)
	if e.Cost > smallBytes {
		queue = a.writes.heavy
	}
	if queue.Acquire(ctx, weight) != nil {
		u.responses.add(-reserved)
		return nil, a.Refusal(context.Cause(ctx))
	}
	return func() { queue.Release(weight); u.responses.add(-reserved) }, nil
}
