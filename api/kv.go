// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/api/internal/admission"
	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/state"
)

const kvService = "etcdserverpb.KV"

func (s *Server) kv() *grpc.ServiceDesc {
	return &grpc.ServiceDesc{
		ServiceName: kvService,
		Methods: []grpc.MethodDesc{
			unary(s, kvService, "Range", s.rangeKeys),
			unary(s, kvService, "Put", s.put),
			unary(s, kvService, "DeleteRange", s.deleteRange),
			unary(s, kvService, "Txn", s.txn),
			unary(s, kvService, "Compact", logged(s, s.compact)),
		},
		Streams: []grpc.StreamDesc{s.stream(kvService, "RangeStream", false, true, s.rangeStream)},
	}
}

func (s *Server) rangeKeys(ctx context.Context, c call, r *pb.RangeRequest) (any, error) {
	if err := checkRange(r); err != nil {
		return nil, err
	}
	if err := s.awaitReadable(ctx, c.start, r.Serializable); err != nil {
		return nil, err
	}
	id, err := s.identify(ctx, c.caller)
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
func (s *Server) readOne(ctx context.Context, c call, id state.Identity, r *pb.RangeRequest) (kv.Result, *admission.Reservation, error) {
	result, err := s.config.Machine.Range(id, r, nil)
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

func (s *Server) readMany(ctx context.Context, c call, id state.Identity, r *pb.RangeRequest) (result kv.Result, reserved *admission.Reservation, err error) {
	reserved, err = s.admission.Read(ctx, c.caller, func(step func(int) error) (size int, err error) {
		if result, err = s.config.Machine.Range(id, r, step); err != nil {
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

// rangeStreamAtOnce answers a RangeStream that has no chunks or can be cut into
// chunks only after all of it was read and sorted.
func (s *Server) rangeStreamAtOnce(stream *rpcStream, id state.Identity, r *pb.RangeRequest) error {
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

func (s *Server) rangeStream(stream *rpcStream) error {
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
	id, err := s.identify(stream.ctx, stream.caller)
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
	err = s.config.Machine.Stream(id, r, admitted.Step, func(result kv.Result) error {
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

func (s *Server) put(ctx context.Context, c call, r *pb.PutRequest) (_ any, err error) {
	space, err := s.reserveSpace(ctx, state.PutCost(r))
	if err != nil {
		return nil, err
	}
	defer func() { space.settle(err) }()
	if err := checkPut(r); err != nil {
		return nil, err
	}
	id, err := s.identify(ctx, c.caller)
	if err != nil {
		return nil, err
	}
	if !r.PrevKv && !r.IgnoreValue {
		return s.write(ctx, c, state.PutCommand(id, r))
	}
	op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	return s.writeReading(ctx, c, id, &pb.TxnRequest{Success: []*pb.RequestOp{op}}, state.PutCommand(id, r))
}

func (s *Server) deleteRange(ctx context.Context, c call, r *pb.DeleteRangeRequest) (any, error) {
	if err := checkDeleteRange(r); err != nil {
		return nil, err
	}
	id, err := s.identify(ctx, c.caller)
	if err != nil {
		return nil, err
	}
	op := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
	return s.writeReading(ctx, c, id, &pb.TxnRequest{Success: []*pb.RequestOp{op}}, state.DeleteRangeCommand(id, r))
}

func (s *Server) txn(ctx context.Context, c call, r *pb.TxnRequest) (_ any, err error) {
	space, err := s.reserveSpace(ctx, state.TxnCost(r))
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
	id, err := s.identify(ctx, c.caller)
	if err != nil {
		return nil, err
	}
	if !readOnly {
		return s.writeReading(ctx, c, id, r, state.TxnCommand(id, r))
	}
	var reply state.Reply
	reserved, err := s.admission.Read(ctx, c.caller, func(step func(int) error) (_ int, err error) {
		reply, err = s.config.Machine.Txn(id, r, step)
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

func (s *Server) checkTxn(r *pb.TxnRequest) error {
	if err := checkTxn(r, s.limits.Load().MaxTxnOps); err != nil {
		return err
	}
	strict := s.config.Machine.Format() < state.RepeatsFormat
	if _, err := checkOverlap(r.Success, strict); err != nil {
		return err
	}
	_, err := checkOverlap(r.Failure, strict)
	return err
}

func (s *Server) compact(ctx context.Context, c call, r *pb.CompactionRequest) (any, error) {
	id, err := s.identifyAdmin(ctx, c.caller)
	if err != nil {
		return nil, err
	}
	reply, err := s.propose(ctx, c, state.CompactCommand(id, r))
	if err != nil {
		return nil, err
	}
	if r.Physical {
		if err := s.waitFor(ctx, s.config.Machine.CompactionDone(r.Revision)); err != nil {
			return nil, err
		}
	}
	return s.encode.Reply(reply), nil
}

// waitFor waits for something that may take longer than consensus.
func (s *Server) waitFor(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-s.lifetime.Done():
		return admission.ErrStopping
	}
}

// write proposes a command and returns its reply.
func (s *Server) write(ctx context.Context, c call, command []byte) (any, error) {
	reply, err := s.propose(ctx, c, command)
	if err != nil {
		return nil, err
	}
	return s.encode.Reply(reply), nil
}

func (s *Server) propose(ctx context.Context, c call, command []byte) (state.Reply, error) {
	if len(command) > s.limits.Load().MaxRequestBytes {
		return state.Reply{}, rpctypes.ErrGRPCRequestTooLarge
	}
	var reply state.Reply
	err := s.traceStep(ctx, "agree", func(ctx context.Context) error {
		result, err := s.config.Node.Propose(s.deadlines.context(ctx, c.start), command)
		if err != nil {
			return s.deadlines.waitError(ctx, err)
		}
		reply, err = state.ParseResult(result)
		return err
	})
	return reply, err
}

// sync returns when the local state includes everything committed before the
// request.
func (s *Server) sync(ctx context.Context, start time.Time) error {
	return s.syncWith(ctx, start, s.deadlines.waitError)
}

func (s *Server) syncWith(ctx context.Context, start time.Time, translate func(context.Context, error) error) error {
	return s.traceStep(ctx, "sync", func(ctx context.Context) error {
		return translate(ctx, s.config.Node.AwaitReadIndex(s.deadlines.context(ctx, start)))
	})
}

// reservedSpace is the part of the storage quota that a write uses.
type reservedSpace struct {
	release func() // may be nil
}

// reserveSpace refuses writes that this member has no disk space for. If
// another member has none, the write is refused when it is applied.
func (s *Server) reserveSpace(ctx context.Context, bytes int) (reservedSpace, error) {
	if bytes == 0 || s.config.ReserveSpace == nil {
		return reservedSpace{}, nil
	}
	release, ok := s.config.ReserveSpace(ctx, bytes)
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
	answer, _ := statusOf(err)
	switch status.Code(answer) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Internal: // it may have been
	default:
		r.release()
	}
}
