// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/state"
)

// writeReading is write for a command that reads what txn reads.
func (s *Server) writeReading(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest, command []byte) (response any, err error) {
	err = s.proposeReading(ctx, c, id, txn, command, func(reply state.Reply) {
		if len(reply.Payload) <= wire.MaxCopiedBytes {
			response = s.encode.Reply(reply)
			return
		}
		response = s.encode.SharedReply(reply, s.admission.CountResponse(c.caller, reply.Payload))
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
			a.StartMeasuring()
		}
		return err
	}
	calm := s.config.Machine.LimitsReads() && !a.Measuring(c.start)
	if calm || state.ReadsFewKeys(txn) {
		if weight, ok := a.TryUnmeasured(c.caller, txn); ok {
			err := propose()
			a.ReleaseUnmeasured(c.caller, weight)
			if !errors.Is(err, state.ErrEntryFull) {
				return err
			}
		}
	}
	estimate, err := s.measure(ctx, c, id, txn)
	if errors.Is(err, state.ErrReadLimit) { // this member's state may be stale
		a.StartMeasuring()
		if err = s.sync(ctx, time.Now()); err == nil {
			estimate, err = s.measure(ctx, c, id, txn)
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
		if err := propose(); !errors.Is(err, state.ErrEntryFull) || ctx.Err() != nil || time.Since(c.start) > s.deadlines.timeout {
			return err
		}
	}
}

// measure returns what a write would read, as a read with admission.
func (s *Server) measure(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest) (e state.Estimate, err error) {
	reserved, err := s.admission.Read(ctx, c.caller, func(step func(int) error) (_ int, err error) {
		e, err = s.config.Machine.ReadCost(id, txn, step)
		return 0, err
	})
	reserved.Adjust(nil)
	return e, err
}
