// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

type kvServer struct {
	*replica
	writer *writer
}

func (s *kvServer) describe(d *description) {
	unary(d, "Range", s.rangeKeys)
	unary(d, "Put", s.put)
	unary(d, "DeleteRange", s.deleteRange)
	unary(d, "Txn", s.txn)
	unary(d, "Compact", logged(d.log, s.compact))
	d.stream("RangeStream", serverStream, s.rangeStream)
}

func (s *kvServer) rangeKeys(ctx context.Context, c call, r *pb.RangeRequest) (any, error) {
	if err := checkRange(r); err != nil {
		return nil, err
	}
	id, err := s.reader(ctx, c, r.Serializable)
	if err != nil {
		return nil, err
	}
	var result kv.Result
	var reserved *admission.Reservation
	err = s.traceStep(ctx, "read", func(context.Context) (err error) {
		result, reserved, err = s.read(ctx, c, id, r)
		return err
	})
	if err != nil {
		return nil, err
	}
	return reserved.Adjust(s.encode.Range(result, reserved.Pool())), nil
}

// read is readMany with a shortcut for a single key, which is rarely large.
func (s *kvServer) read(ctx context.Context, c call, id state.Identity, r *pb.RangeRequest) (kv.Result, *admission.Reservation, error) {
	if len(r.RangeEnd) > 0 {
		return s.readMany(ctx, c, id, r)
	}
	result, err := s.machine.Range(id, r, nil)
	if err != nil {
		return result, nil, err
	}
	size := wire.RecordsSize(result)
	if size <= wire.MaxCopiedBytes {
		return result, nil, nil
	}
	if reserved := s.admission.ReserveSmall(&c.Caller, size); reserved != nil {
		return result, reserved, nil
	}
	return s.readMany(ctx, c, id, r)
}

func (s *kvServer) readMany(ctx context.Context, c call, id state.Identity, r *pb.RangeRequest) (kv.Result, *admission.Reservation, error) {
	return admission.ReadResponse(ctx, s.admission, &c.Caller, func(step func(int) error) (kv.Result, int, error) {
		result, err := s.machine.Range(id, r, step)
		size := wire.RecordsSize(result)
		if err == nil && result.Frames == nil && size > wire.MaxCopiedBytes {
			err = step(size) // sorted records are copied
		}
		return result, size, err
	})
}

// rangeStreamAtOnce serves a RangeStream that must be read completely before anything
// is sent, because it only counts or is sorted.
func (s *kvServer) rangeStreamAtOnce(stream *rpcStream, id state.Identity, r *pb.RangeRequest) error {
	result, reserved, err := s.readMany(stream.ctx, stream.call, id, r)
	if err != nil {
		return err
	}
	defer reserved.Adjust(nil)
	for chunk, last := range result.Chunks() {
		if err := stream.send(s.encode.RangeChunk(chunk, last)); err != nil {
			return err
		}
	}
	return nil
}

// smallStreamBytes is the most that rangeStreamSmall reads.
const smallStreamBytes = 512 << 10

var errNotSmall = errors.New("api: the stream is too large to be read at once")

// rangeStreamSmall reads all chunks before it sends any, so it reserves only what they take.
// It has sent nothing if it returns errNotSmall.
func (s *kvServer) rangeStreamSmall(stream *rpcStream, id state.Identity, r *pb.RangeRequest) error {
	chunks, reserved, err := admission.ReadResponse(stream.ctx, s.admission, &stream.Caller, func(step func(int) error) (chunks []kv.Result, size int, err error) {
		reserve := func(bytes int) error {
			size += bytes
			if size > smallStreamBytes {
				return errNotSmall
			}
			return step(bytes)
		}
		err = s.machine.Stream(id, r, reserve, func(chunk kv.Result) error {
			chunks = append(chunks, chunk)
			return nil
		})
		return chunks, size, err
	})
	if err != nil {
		return err
	}
	defer reserved.Adjust(nil)
	for i, chunk := range chunks {
		if err := stream.send(s.encode.RangeChunk(chunk, i == len(chunks)-1)); err != nil {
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
	id, err := s.reader(stream.ctx, stream.restarted(), r.Serializable)
	if err != nil {
		return err
	}
	if r.CountOnly || r.SortTarget != pb.RangeRequest_KEY {
		return s.rangeStreamAtOnce(stream, id, r)
	}
	admitted := s.admission.TryReadChunks(stream.ctx, &stream.Caller)
	if admitted == nil { // a small stream need not wait behind large ones
		if err := s.rangeStreamSmall(stream, id, r); !errors.Is(err, errNotSmall) {
			return err
		}
		admitted, err = s.admission.ReadChunks(stream.ctx, &stream.Caller)
		if err != nil {
			return err
		}
	}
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

func (s *kvServer) put(ctx context.Context, c call, r *pb.PutRequest) (any, error) {
	request := write{request: r, stores: state.PutCost(r), invalid: checkPut(r)}
	if r.PrevKv || r.IgnoreValue {
		request.txn = txnOf(&pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}})
	}
	return s.writer.submit(ctx, c, request, func(id state.Identity) []byte { return state.PutCommand(id, r) })
}

func (s *kvServer) deleteRange(ctx context.Context, c call, r *pb.DeleteRangeRequest) (any, error) {
	txn := txnOf(&pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}})
	request := write{request: r, invalid: checkDeleteRange(r), txn: txn}
	return s.writer.submit(ctx, c, request, func(id state.Identity) []byte { return state.DeleteRangeCommand(id, r) })
}

func (s *kvServer) txn(ctx context.Context, c call, r *pb.TxnRequest) (any, error) {
	if !state.ReadOnly(r) {
		return s.writer.submitTxn(ctx, c, r)
	}
	if err := s.checkTxn(r); err != nil {
		return nil, err
	}
	id, err := s.reader(ctx, c, state.Serializable(r))
	if err != nil {
		return nil, err
	}
	return s.readReply(ctx, c, func(step func(int) error) (state.Reply, error) { return s.machine.Txn(id, r, step) })
}

// txnOf returns the transaction that has only one operation.
func txnOf(op *pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Success: []*pb.RequestOp{op}} }

// compact is open to every client while authentication is off, because kube-apiserver compacts.
func (s *kvServer) compact(ctx context.Context, c call, r *pb.CompactionRequest) (any, error) {
	id, err := c.identity(ctx)
	if err == nil && c.rules.Enabled {
		err = c.checkAdmin()
	}
	if err != nil {
		return nil, err
	}
	reply, err := s.propose(ctx, c, state.CompactCommand(id, r))
	if err != nil {
		return nil, err
	}
	if r.Physical { // which may take longer than consensus
		select {
		case <-s.machine.CompactionDone(r.Revision):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-s.deadlines.lifetime.Done():
			return nil, admission.ErrStopping
		}
	}
	return s.encode.Reply(reply), nil
}
