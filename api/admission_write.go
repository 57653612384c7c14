// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/state"
)

// Writes that read, such as transactions with ranges, have a budget in apply (see
// package state). They are proposed at once while none exceeds it. Otherwise, and
// in a cluster whose format has no budget, a write is first measured as a read:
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

var (
	errReadLimit = status.Error(codes.ResourceExhausted, fmt.Sprintf(
		"cleat: a write may read at most %d MiB in its compares, ranges and previous values, and a key counts at least 256 bytes; nothing was changed: "+
			"read with Range or a read-only transaction, or split the request", state.MaxReadCost>>20))
	errNoResponse = status.Error(codes.Internal, fmt.Sprintf(
		"cleat: the write was executed, but its response was dropped because writes may read at most %d MiB: read the keys with Range", state.MaxReadCost>>20))
)

// writeAdmission is the admission of writes that read.
type writeAdmission struct {
	// Costly writes up to smallBytes do not queue behind heavier ones.
	moderate, heavy *semaphore.Weighted

	measureUntil atomic.Int64 // Unix time in nanoseconds
}

func (w *writeAdmission) measureFromNow() {
	w.measureUntil.Store(time.Now().Add(measureTime).UnixNano())
}

// writeReading is write for a command that reads what txn reads.
func (s *Server) writeReading(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest, command []byte) (any, error) {
	reply, err := s.proposeReading(ctx, c, id, txn, command)
	if err != nil {
		return nil, err
	}
	if len(reply.Payload) <= smallBytes {
		return s.encode.reply(reply), nil
	}
	// The response exists already, so it is counted even beyond the quota. Its
	// memory is not recycled, because raft may share it.
	reserved := &reservation{usage: c.caller.usage, quota: &c.caller.usage.large}
	return adjusted(reserved, s.encode.sharedReply(reply, sharedReservation{reserved})), nil
}

func (s *Server) proposeReading(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest, command []byte) (state.Reply, error) {
	a := s.admission
	calm := s.config.Machine.LimitsReads() && c.start.UnixNano() > a.writes.measureUntil.Load() && a.large.used.Load() <= a.large.limit.Load()
	if calm || state.ReadsFewKeys(txn) {
		reply, err := s.propose(ctx, c, command)
		if errors.Is(err, state.ErrReadLimit) || errors.Is(err, state.ErrEntryFull) {
			a.writes.measureFromNow()
		}
		if !errors.Is(err, state.ErrEntryFull) {
			return reply, err
		}
	}
	cost, err := s.measure(ctx, c, id, txn)
	if errors.Is(err, state.ErrReadLimit) { // this member's state may be stale
		a.writes.measureFromNow()
		if err = s.sync(ctx, time.Now()); err == nil {
			cost, err = s.measure(ctx, c, id, txn)
		}
	}
	if err != nil {
		return state.Reply{}, err
	}
	if cost > state.SmallReadCost {
		release, err := a.admitCostly(ctx, cost)
		if err != nil {
			return state.Reply{}, err
		}
		defer release()
	}
	for c = c.restarted(); ; {
		reply, err := s.propose(ctx, c, command)
		if !errors.Is(err, state.ErrEntryFull) || ctx.Err() != nil || time.Since(c.start) > s.deadlines.timeout {
			return reply, err
		}
		a.writes.measureFromNow()
	}
}

// measure returns what a write would read, as a read with admission.
func (s *Server) measure(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest) (cost int64, err error) {
	reserved, err := s.admission.read(ctx, c.caller.usage, func(step func(int) error) (_ int, err error) {
		cost, err = s.config.Machine.ReadCost(id, txn, step)
		return 0, err
	})
	adjusted(reserved, nil)
	return cost, err
}

// admitCostly waits until a costly write may be proposed. One whose response may
// be large also waits until earlier responses are within their quota.
func (a *admission) admitCostly(ctx context.Context, cost int64) (release func(), err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, a.readTimeout, errReadTimeout)
	defer cancel()
	queue, weight := a.writes.moderate, min(cost, costlyWritesCost)
	if cost > smallBytes {
		queue = a.writes.heavy
	}
	if queue.Acquire(ctx, weight) != nil {
		return nil, a.refusal(context.Cause(ctx))
	}
	if cost > smallBytes {
		err = a.large.acquire(ctx, 0)
	}
	if err != nil {
		queue.Release(weight)
		return nil, a.refusal(err)
	}
	return func() { queue.Release(weight) }, nil
}
