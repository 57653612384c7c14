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
func (s *Server) writeReading(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest, command []byte) (response any, err error) {
	err = s.proposeReading(ctx, c, id, txn, command, func(reply state.Reply) {
		if len(reply.Payload) <= wire.MaxCopiedBytes {
			response = s.encode.Reply(reply)
			return
		}
		response = s.encode.SharedReply(reply, c.caller.usage.countResponse(reply.Payload))
	})
	return response, err
}

// proposeReading admits and proposes a command. If that succeeds, it calls use
// while the memory that it reserved for the reply is still counted.
func (s *Server) proposeReading(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest, command []byte, use func(state.Reply)) error {
	done, err := s.admitDeletes(ctx, c, id, txn)
	if err != nil {
		return err
	}
	deleted := false
	if done != nil {
		c = c.restarted()
		defer func() { done(deleted) }()
	}
	a := s.admission
	propose := func() error {
		reply, err := s.propose(ctx, c, command)
		deleted = done != nil && mayHaveDeleted(txn, reply, err)
		switch {
		case err == nil:
			use(reply)
		case errors.Is(err, state.ErrReadLimit) || errors.Is(err, state.ErrEntryFull):
			a.writes.measureFromNow()
		}
		return err
	}
	calm := s.config.Machine.LimitsReads() && c.start.UnixNano() > a.writes.measureUntil.Load()
	responses, weight := &c.caller.usage.responses, unmeasuredWeight(txn)
	if (calm || state.ReadsFewKeys(txn)) && responses.tryUnmeasured(weight) {
		err := propose()
		responses.unmeasured.Add(-weight)
		if !errors.Is(err, state.ErrEntryFull) {
			return err
		}
	}
	estimate, err := s.measure(ctx, c, id, txn)
	if errors.Is(err, state.ErrReadLimit) { // this member's state may be stale
		a.writes.measureFromNow()
		if err = s.sync(ctx, time.Now()); err == nil {
			estimate, err = s.measure(ctx, c, id, txn)
		}
	}
	if err != nil {
		return err
	}
	release, err := a.admitWrite(ctx, c.caller.usage, estimate)
	if err != nil {
		return err
	}
	defer release()
	for c = c.restarted(); ; {
		if err := propose(); !errors.Is(err, state.ErrEntryFull) || ctx.Err() != nil || time.Since(c.start) > s.deadlines.timeout {
			return err
		}
	}
}

// measure returns what a write would read, as a read with admission.
func (s *Server) measure(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest) (e state.Estimate, err error) {
	reserved, err := s.admission.read(ctx, c.caller.usage, func(step func(int) error) (_ int, err error) {
		e, err = s.config.Machine.ReadCost(id, txn, step)
		return 0, err
	})
	adjusted(reserved, nil)
	return e, err
}

// admitWrite waits until a measured write may be proposed: for the memory of its
// response, and then for other costly writes.
func (a *admission) admitWrite(ctx context.Context, u *connUsage, e state.Estimate) (release func(), err error) {
	if e.Cost <= state.SmallReadCost {
		return func() {}, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, a.readTimeout, errReadTimeout)
	defer cancel()
	var reserved int64
	if e.ResponseBytes > wire.MaxCopiedBytes {
		reserved = e.ResponseBytes * u.copies
		if err := u.responses.reserve(ctx, reserved); err != nil {
			return nil, a.refusal(err)
		}
	}
	queue, weight := a.writes.moderate, min(e.Cost, costlyWritesCost)
	if e.Cost > smallBytes {
		queue = a.writes.heavy
	}
	if queue.Acquire(ctx, weight) != nil {
		u.responses.add(-reserved)
		return nil, a.refusal(context.Cause(ctx))
	}
	return func() { queue.Release(weight); u.responses.add(-reserved) }, nil
}
