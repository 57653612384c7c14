// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/api/internal/admission"
	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/state"
)

// writer admits writes by the memory that they read and the disk space that they take.
type writer struct {
	*replica
	admission *admission.Controller
	deletes   DeleteQuota                                          // may be nil
	reserve   func(context.Context, int) (release func(), ok bool) // Config.ReserveSpace
}

// writeReading is write for a command that reads what txn reads.
func (w *writer) writeReading(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest, command []byte) (response any, err error) {
	err = w.proposeReading(ctx, c, id, txn, command, func(reply state.Reply) {
		if len(reply.Payload) <= wire.MaxCopiedBytes {
			response = w.encode.Reply(reply)
			return
		}
		response = w.encode.SharedReply(reply, w.admission.CountResponse(c.caller, reply.Payload))
	})
	return response, err
}

// proposeReading admits and proposes a command. If that succeeds, it calls use
// while the memory that it reserved for the reply is still counted.
func (w *writer) proposeReading(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest, command []byte, use func(state.Reply)) error {
	done, err := w.admitDeletes(ctx, c, id, txn)
	if err != nil {
		return err
	}
	deleted := false
	if done != nil {
		c = c.restarted()
		defer func() { done(deleted) }()
	}
	a := w.admission
	propose := func() error {
		reply, err := w.propose(ctx, c, command)
		deleted = done != nil && mayHaveDeleted(txn, reply, err)
		switch {
		case err == nil:
			use(reply)
		case errors.Is(err, state.ErrReadLimit) || errors.Is(err, state.ErrEntryFull):
			a.StartMeasuring()
		}
		return err
	}
	calm := w.machine.LimitsReads() && !a.Measuring(c.start)
	if calm || state.ReadsFewKeys(txn) {
		if weight, ok := a.TryUnmeasured(c.caller, txn); ok {
			err := propose()
			a.ReleaseUnmeasured(c.caller, weight)
			if !errors.Is(err, state.ErrEntryFull) {
				return err
			}
		}
	}
	estimate, err := w.measure(ctx, c, id, txn)
	if errors.Is(err, state.ErrReadLimit) { // this member's state may be stale
		a.StartMeasuring()
		if err = w.sync(ctx, time.Now()); err == nil {
			estimate, err = w.measure(ctx, c, id, txn)
		}
	}
	if err != nil {
		return err
	}
	release, err := a.AdmitWrite(ctx, c.caller, estimate)
	if err != nil {
		return err
	}
	defer release()
	for c = c.restarted(); ; {
		if err := propose(); !errors.Is(err, state.ErrEntryFull) || ctx.Err() != nil || time.Since(c.start) > w.deadlines.timeout {
			return err
		}
	}
}

// measure returns what a write would read, as a read with admission.
func (w *writer) measure(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest) (e state.Estimate, err error) {
	reserved, err := w.admission.Read(ctx, c.caller, func(step func(int) error) (_ int, err error) {
		e, err = w.machine.ReadCost(id, txn, step)
		return 0, err
	})
	reserved.Adjust(nil)
	return e, err
}

// reservedSpace is the part of the storage quota that a write uses.
type reservedSpace struct {
	release func() // may be nil
}

// reserveSpace refuses writes that this member has no disk space for. If
// another member has none, the write is refused when it is applied.
func (w *writer) reserveSpace(ctx context.Context, bytes int) (reservedSpace, error) {
	if bytes == 0 || w.reserve == nil {
		return reservedSpace{}, nil
	}
	release, ok := w.reserve(ctx, bytes)
	if !ok {
		return reservedSpace{}, rpctypes.ErrGRPCNoSpace
	}
	return reservedSpace{release}, nil
}

// settle releases the space if the write's error says that nothing was stored.
func (r reservedSpace) settle(err error) {
	if err == nil || r.release == nil {
		return
	}
	translated, _ := statusOf(err)
	switch status.Code(translated) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Internal: // it may have been
	default:
		r.release()
	}
}
