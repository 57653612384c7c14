// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/api/internal/admission"
	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/state"
)

type kvServer struct {
	*replica
	admission  *admission.Controller
	authorizer *authorizer
	writer     *writer
}

func (s *kvServer) describe(d *description) {
	unary(d, "Range", s.rangeKeys)
	unary(d, "Put", s.put)
	unary(d, "DeleteRange", s.deleteRange)
	unary(d, "Txn", s.txn)
	unary(d, "Compact", logged(d.recorder, s.compact))
	d.stream("RangeStream", serverStream, s.rangeStream)
}

func (s *kvServer) rangeKeys(ctx context.Context, c call, r *pb.RangeRequest) (any, error) {
	if err := checkRange(r); err != nil {
		return nil, err
	}
	if err := s.awaitReadable(ctx, c.start, r.Serializable); err != nil {
		return nil, err
	}
	id, err := s.authorizer.identify(ctx, c.caller)
	if err != nil {
		return nil, err
	}
	var result kv.Result
	var reserved *admission.Reservation
	err = s.traceStep(ctx, "read", func(context.Context) (err error) {
		if len(r.RangeEnd) == 0 {
			result, reserved, err = s.readOne(ctx, c, id, r)
			return err
		}
		result, reserved, err = s.readMany(ctx, c, id, r)
		return err
	})
	if err != nil {
		return nil, err
	}
	return reserved.Adjust(s.encode.Range(result, reserved.Pools())), nil
}

// readOne is readMany for a single key, which is rarely large.
func (s *kvServer) readOne(ctx context.Context, c call, id state.Identity, r *pb.RangeRequest) (kv.Result, *admission.Reservation, error) {
	result, err := s.machine.Range(id, r, nil)
	if err != nil {
		return result, nil, err
	}
	size := wire.RecordsSize(result)
	if size <= wire.MaxCopiedBytes {
		return result, nil, nil
	}
	if reserved := s.admission.ReserveSmall(c.caller, size); reserved != nil {
		return result, reserved, nil
	}
	return s.readMany(ctx, c, id, r)
}

func (s *kvServer) readMany(ctx context.Context, c call, id state.Identity, r *pb.RangeRequest) (result kv.Result, reserved *admission.Reservation, err error) {
	reserved, err = s.admission.Read(ctx, c.caller, func(step func(int) error) (size int, err error) {
		if result, err = s.machine.Range(id, r, step); err != nil {
			return 0, err
		}
		size = wire.RecordsSize(result)
		if result.Frames == nil && size > wire.MaxCopiedBytes {
			err = step(size) // sorted records are copied
		}
		return size, err
	})
	return result, reserved, err
}

// rangeStreamAtOnce serves a RangeStream that has no chunks or can be cut into
// chunks only after all of it was read and sorted.
func (s *kvServer) rangeStreamAtOnce(stream *rpcStream, id state.Identity, r *pb.RangeRequest) error {
	result, reserved, err := s.readMany(stream.ctx, call{caller: stream.caller}, id, r)
	if err != nil {
		return err
	}
	if reserved != nil {
		defer reserved.Adjust(nil)
	}
	for chunk, last := range result.Chunks() {
		if err := stream.send(s.encode.RangeChunk(chunk, last)); err != nil {
			return err
		}
	}
	return nil
}

func (s *kvServer) rangeStream(stream *rpcStream) error {
	r := new(pb.RangeRequest)
	if err := stream.receive(r); err != nil {
		return err
	}
	if err := checkRangeStream(r); err != nil {
		return err
	}
	if err := s.awaitReadable(stream.ctx, time.Now(), r.Serializable); err != nil {
		return err
	}
	id, err := s.authorizer.identify(stream.ctx, stream.caller)
	if err != nil {
		return err
	}
	if r.CountOnly || r.SortTarget != pb.RangeRequest_KEY {
		return s.rangeStreamAtOnce(stream, id, r)
	}
	admitted := s.admission.ReadChunks(stream.ctx, stream.caller)
	defer admitted.Close()
	// Only the end of the stream shows which chunk was the last.
	var previous *kv.Result
	err = s.machine.Stream(id, r, admitted.Step, func(result kv.Result) error {
		admitted.Sending()
		if err := context.Cause(stream.ctx); err != nil {
			return err
		}
		if previous != nil {
			if err := stream.send(s.encode.RangeChunk(*previous, false)); err != nil {
				return err
			}
		}
		previous = &result
		return admitted.BeforeNext(wire.RecordsSize(result))
	})
	admitted.Sending()
	if err != nil || previous == nil {
		return s.admission.Refusal(err)
	}
	return stream.send(s.encode.RangeChunk(*previous, true))
}

func (s *kvServer) put(ctx context.Context, c call, r *pb.PutRequest) (_ any, err error) {
	space, err := s.writer.reserveSpace(ctx, state.PutCost(r))
	if err != nil {
		return nil, err
	}
	defer func() { space.settle(err) }()
	if err := checkPut(r); err != nil {
		return nil, err
	}
	id, err := s.authorizer.identify(ctx, c.caller)
	if err != nil {
		return nil, err
	}
	if !r.PrevKv && !r.IgnoreValue {
		return s.write(ctx, c, state.PutCommand(id, r))
	}
	op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	return s.writer.writeReading(ctx, c, id, &pb.TxnRequest{Success: []*pb.RequestOp{op}}, state.PutCommand(id, r))
}

func (s *kvServer) deleteRange(ctx context.Context, c call, r *pb.DeleteRangeRequest) (any, error) {
	if err := checkDeleteRange(r); err != nil {
		return nil, err
	}
	id, err := s.authorizer.identify(ctx, c.caller)
	if err != nil {
		return nil, err
	}
	op := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
	return s.writer.writeReading(ctx, c, id, &pb.TxnRequest{Success: []*pb.RequestOp{op}}, state.DeleteRangeCommand(id, r))
}

func (s *kvServer) txn(ctx context.Context, c call, r *pb.TxnRequest) (_ any, err error) {
	space, err := s.writer.reserveSpace(ctx, state.TxnCost(r))
	if err != nil {
		return nil, err
	}
	defer func() { space.settle(err) }()
	if err := s.checkTxn(r); err != nil {
		return nil, err
	}
	readOnly := state.ReadOnly(r)
	if readOnly {
		if err := s.awaitReadable(ctx, c.start, state.Serializable(r)); err != nil {
			return nil, err
		}
	}
	id, err := s.authorizer.identify(ctx, c.caller)
	if err != nil {
		return nil, err
	}
	if !readOnly {
		return s.writer.writeReading(ctx, c, id, r, state.TxnCommand(id, r))
	}
	var reply state.Reply
	reserved, err := s.admission.Read(ctx, c.caller, func(step func(int) error) (_ int, err error) {
		reply, err = s.machine.Txn(id, r, step)
		return len(reply.Payload), err
	})
	if err != nil {
		return nil, err
	}
	if reserved == nil {
		return s.encode.Reply(reply), nil
	}
	return reserved.Adjust(s.encode.SharedReply(reply, reserved)), nil
}

func (s *kvServer) compact(ctx context.Context, c call, r *pb.CompactionRequest) (any, error) {
	id, err := s.authorizer.identifyAdmin(ctx, c.caller)
	if err != nil {
		return nil, err
	}
	reply, err := s.propose(ctx, c, state.CompactCommand(id, r))
	if err != nil {
		return nil, err
	}
	if r.Physical {
		if err := s.waitFor(ctx, s.machine.CompactionDone(r.Revision)); err != nil {
			return nil, err
		}
	}
	return s.encode.Reply(reply), nil
}

// waitFor waits for something that may take longer than consensus.
func (s *kvServer) waitFor(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-s.deadlines.lifetime.Done():
		return admission.ErrStopping
	}
}
