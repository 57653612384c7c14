// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/state"
)

// writer is the path of every put, delete and writing transaction, from its handler to
// its proposal:
//
//	submit ── rate ── storage quota ── etcd's checks ── identity ── prefix quota ─┬─────────────────────┬─ propose
//	                                                                              └─ deletes ── reads ──┘
//
// A plain put takes the upper line, and reads nothing of the keys before its proposal.
// Other writes are admitted by the disk space that their deletes take (write_deletes.go),
// and by the memory that they read.
type writer struct {
	*replica
	teams   *teamLimits
	deletes DeleteQuota                                          // may be nil
	reserve func(context.Context, int) (release func(), ok bool) // Config.ReserveSpace
}

// write describes a request that changes keys.
type write struct {
	request proto.Message
	stores  int            // bytes, as the storage quota counts them
	invalid error          // the result of etcd's checks
	txn     *pb.TxnRequest // reads and deletes the same as the request; nil for a plain put
}

// submit admits and proposes a write, and returns its response. The order of the steps is
// the order of etcd's errors. command encodes the request.
func (w *writer) submit(ctx context.Context, c call, r write, command func(state.Identity) []byte) (_ any, err error) {
	c, err = w.teams.pace(ctx, c, r.request)
	if err != nil {
		return nil, err
	}
	releaseSpace, err := w.reserveSpace(ctx, r.stores)
	if err != nil {
		return nil, err
	}
	defer func() { settleSpace(releaseSpace, err) }()
	if r.invalid != nil {
		return nil, r.invalid
	}
	id, err := c.identity(ctx)
	if err != nil {
		return nil, err
	}
	c.quotas, err = w.teams.quotasOf(ctx, c, id, r.request)
	if err != nil {
		return nil, err
	}
	if r.txn == nil {
		return w.write(ctx, c, command(id))
	}
	return w.writeReading(ctx, c, id, r.txn, command(id))
}

func (w *writer) submitTxn(ctx context.Context, c call, r *pb.TxnRequest) (any, error) {
	request := write{request: r, stores: state.TxnCost(r), invalid: w.checkTxn(r), txn: r}
	return w.submit(ctx, c, request, func(id state.Identity) []byte { return state.TxnCommand(id, r) })
}

// writeReading admits and proposes a command that reads and deletes what txn does. The
// first attempt is usually not measured, because Apply has a budget of its own.
func (w *writer) writeReading(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest, command []byte) (any, error) {
	settleDeletes, err := w.admitDeletes(ctx, c, id, txn)
	if err != nil {
		return nil, err
	}
	deleted := false
	if settleDeletes != nil {
		c = c.restarted()
		defer func() { settleDeletes(deleted) }()
	}
	attempt := func() (any, error) {
		reply, err := w.propose(ctx, c, command)
		deleted = settleDeletes != nil && mayHaveDeleted(txn, reply, err)
		return w.respond(c, reply, err)
	}
	if weight, ok := w.admission.TryUnmeasured(&c.Caller, txn, c.start); ok {
		response, err := attempt()
		w.admission.ReleaseUnmeasured(&c.Caller, weight)
		if !errors.Is(err, state.ErrEntryFull) {
			return response, err
		}
	}
	release, err := w.admitReads(ctx, c, id, txn)
	if err != nil {
		return nil, err
	}
	defer release()
	for c = c.restarted(); ; {
		response, err := attempt()
		if !errors.Is(err, state.ErrEntryFull) || ctx.Err() != nil || time.Since(c.start) > w.deadlines.timeout {
			return response, err
		}
	}
}

// respond encodes the result of a proposal. A large response counts against the caller's
// memory until it is sent.
func (w *writer) respond(c call, reply state.Reply, err error) (any, error) {
	if errors.Is(err, state.ErrReadLimit) || errors.Is(err, state.ErrEntryFull) {
		w.admission.StartMeasuring()
	}
	switch {
	case err != nil:
		return nil, err
	case len(reply.Payload) <= wire.MaxCopiedBytes:
		return w.encode.Reply(reply), nil
	}
	return w.encode.SharedReply(reply, w.admission.CountResponse(&c.Caller, reply.Payload)), nil
}

// admitReads measures what a write would read, and waits until there is memory for that.
func (w *writer) admitReads(ctx context.Context, c call, id state.Identity, txn *pb.TxnRequest) (release func(), err error) {
	var estimate state.Estimate
	readCost := func(step func(int) error) (err error) {
		estimate, err = w.machine.ReadCost(id, txn, step)
		return err
	}
	if err = w.measure(ctx, c, readCost); errors.Is(err, state.ErrReadLimit) { // this member's state may be stale
		w.admission.StartMeasuring()
		if err = w.sync(ctx, time.Now()); err == nil {
			err = w.measure(ctx, c, readCost)
		}
	}
	if err != nil {
		return nil, err
	}
	return w.admission.AdmitWrite(ctx, &c.Caller, estimate)
}

// measure admits a read that has no response.
func (w *writer) measure(ctx context.Context, c call, read func(step func(int) error) error) error {
	reserved, err := w.admission.Read(ctx, &c.Caller, func(step func(int) error) (int, error) { return 0, read(step) })
	reserved.Adjust(nil)
	return err
}

// reserveSpace refuses writes that this member has no disk space for. If another member
// has none, the write is refused when it is applied. The caller passes release to settleSpace.
func (w *writer) reserveSpace(ctx context.Context, bytes int) (release func(), err error) {
	if bytes == 0 || w.reserve == nil {
		return nil, nil
	}
	release, ok := w.reserve(ctx, bytes)
	if !ok {
		return nil, rpctypes.ErrGRPCNoSpace
	}
	return release, nil
}

// settleSpace calls release, unless it is nil, if the write's error says that nothing was stored.
func settleSpace(release func(), err error) {
	switch resultCode(err) {
	case codes.OK, codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Internal: // it may have been
	default:
		if release != nil {
			release()
		}
	}
}
