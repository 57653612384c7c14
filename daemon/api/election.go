// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
)

const electionService = "v3electionpb.Election"

// etcd's error texts.
var (
	errNoLeader      = unknownError("election: no leader")
	errNotLeader     = unknownError("election: not leader")
	errMissingLeader = unknownError(`"leader" field must be provided`)
)

func unknownError(text string) error { return status.Error(codes.Unknown, text) }

func (s *recipeServer) describeElection(d *description) {
	unary(d, "Campaign", waiting(s, "Campaign", s.campaign))
	unary(d, "Proclaim", s.proclaim)
	unary(d, "Leader", s.leader)
	unary(d, "Resign", s.resign)
	d.stream("Observe", serverStream, s.observe)
}

func (s *recipeServer) campaign(ctx context.Context, c call, r *recipe.CampaignRequest) (any, error) {
	own, err := s.newContender(ctx, c, r.Name, r.Lease)
	if err != nil {
		return nil, err
	}
	response, err := s.writeTxn(ctx, c.restarted(), &pb.TxnRequest{
		Compare: []*pb.Compare{notCreated(own.key)},
		Success: []*pb.RequestOp{putOp(own, r.Value)},
		Failure: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: own.key})},
	})
	if err != nil {
		return nil, err
	}
	own.createRevision = response.Header.Revision
	if !response.Succeeded {
		existing := response.Responses[0].GetResponseRange().Kvs[0]
		own.createRevision = existing.CreateRevision
		if !bytes.Equal(existing.Value, r.Value) {
			if _, err := s.updateValue(ctx, c, own, r.Value); err != nil {
				s.withdraw(ctx, c, own)
				return nil, err
			}
		}
	}
	_, err = s.awaitOwnership(ctx, c, own)
	switch {
	case errors.Is(err, errContenderGone):
		return nil, errNotLeader
	case err != nil:
		if ctx.Err() != nil || errors.Is(err, auth.ErrDenied) {
			s.withdraw(ctx, c, own)
		}
		return nil, err
	}
	return &recipe.CampaignResponse{
		Header: response.Header,
		Leader: &recipe.LeaderKey{Name: r.Name, Key: own.key, Rev: own.createRevision, Lease: own.lease},
	}, nil
}

// updateValue changes the value of a contender's key if it still exists.
func (s *recipeServer) updateValue(ctx context.Context, c call, own contender, value []byte) (*pb.ResponseHeader, error) {
	response, err := s.writeTxn(ctx, c.restarted(), &pb.TxnRequest{
		Compare: []*pb.Compare{createdAt(own.key, own.createRevision)}, Success: []*pb.RequestOp{putOp(own, value)},
	})
	switch {
	case err != nil:
		return nil, err
	case !response.Succeeded:
		return nil, errNotLeader
	}
	return response.Header, nil
}

func (s *recipeServer) proclaim(ctx context.Context, c call, r *recipe.ProclaimRequest) (any, error) {
	if r.Leader == nil {
		return nil, errMissingLeader
	}
	own, err := s.newContender(ctx, c, r.Leader.Name, r.Leader.Lease)
	if err != nil {
		return nil, s.recipeError("Proclaim", err)
	}
	own.key, own.createRevision = r.Leader.Key, r.Leader.Rev
	header, err := s.updateValue(ctx, c, own, r.Value)
	if err != nil {
		return nil, s.recipeError("Proclaim", err)
	}
	return &recipe.ProclaimResponse{Header: header}, nil
}

func (s *recipeServer) resign(ctx context.Context, c call, r *recipe.ResignRequest) (any, error) {
	if r.Leader == nil {
		return nil, errMissingLeader
	}
	response, err := s.writeTxn(ctx, c, &pb.TxnRequest{
		Compare: []*pb.Compare{createdAt(r.Leader.Key, r.Leader.Rev)}, Success: []*pb.RequestOp{deleteOp(r.Leader.Key)},
	})
	if err != nil {
		return nil, s.recipeError("Resign", err)
	}
	return &recipe.ResignResponse{Header: response.Header}, nil
}

func (s *recipeServer) leader(ctx context.Context, c call, r *recipe.LeaderRequest) (any, error) {
	oldest := txnOf(rangeOp(oldestKey(string(r.Name) + "/")))
	read, err := underCurrentRules(ctx, c, func(ctx context.Context, c call, r *pb.TxnRequest) (*pb.TxnResponse, error) {
		id, err := c.identity(ctx)
		if err != nil {
			return nil, err
		}
		return s.readTxn(ctx, id, r)
	}, oldest)
	if err != nil {
		return nil, s.recipeError("Leader", err)
	}
	first := read.Responses[0].GetResponseRange().Kvs
	if len(first) == 0 {
		return nil, errNoLeader
	}
	response := &recipe.LeaderResponse{Header: read.Header, Kv: first[0]}
	encoded, err := proto.Marshal(response)
	if err != nil {
		return nil, err
	}
	if len(encoded) <= wire.MaxCopiedBytes {
		return response, nil
	}
	reserved := s.admission.ReserveSmall(&c.Caller, cap(encoded))
	if reserved == nil {
		return nil, s.admission.TooManyRequests()
	}
	return reserved.Adjust(wire.Buffers{mem.NewBuffer(&encoded, reserved)}), nil
}

// observe sends the current leader, or the next one if there is none, then each
// of its values until it is gone, and so on.
func (s *recipeServer) observe(stream *rpcStream) error {
	r := new(recipe.LeaderRequest)
	if err := stream.receive(r); err != nil {
		return err
	}
	name := string(r.Name) + "/"
	return s.recipeError("Observe", stream.whilePermitted(stream.ctx, name, nil, func(ctx context.Context, p *permit) error {
		o := &observer{server: s, stream: stream, permit: p, name: name}
		defer func() { o.claim.Release() }()
		for {
			// After a compaction it starts again: only the current leader matters.
			if err := o.observeLeader(ctx); err != nil && !errors.Is(err, kv.ErrCompacted) {
				return err
			}
		}
	}))
}

// observer is one Observe stream. If there is no memory for a large value, it drops the value,
// waits until its claim for memory is granted, and reads again.
type observer struct {
	server *recipeServer
	stream *rpcStream
	permit *permit
	name   string
	claim  *budget.Claim // for the value that was dropped; nil: there is none
}

var errClaimWaits = errors.New("api: the response waits for memory")

// observeLeader returns when the current leader is gone, or has to be read again.
func (o *observer) observeLeader(ctx context.Context) error {
	key, next, err := o.sendLeader(ctx)
	if errors.Is(err, errClaimWaits) {
		return o.awaitClaim(ctx)
	}
	for err == nil {
		err = o.server.watchRange(ctx, kv.Range{Key: key}, next, func(revision int64, e kv.Event) (bool, error) {
			if e.Delete {
				return true, nil
			}
			value, err := keyValue(e)
			if err != nil {
				return false, err
			}
			next = value.ModRevision
			return false, o.send(revision, value)
		})
		if !errors.Is(err, errClaimWaits) {
			break
		}
		err = o.awaitClaim(ctx)
	}
	return err
}

// sendLeader returns the leader's key and the revision from which to watch it.
func (o *observer) sendLeader(ctx context.Context) (key []byte, next int64, err error) {
	response, err := o.server.readPermitted(ctx, o.permit, txnOf(rangeOp(oldestKey(o.name))))
	if err != nil {
		return nil, 0, err
	}
	leaders, revision := response.Responses[0].GetResponseRange().Kvs, response.Header.Revision
	if len(leaders) == 0 {
		o.claim.Release()
		first, err := o.server.awaitContender(ctx, o.name, revision)
		if err != nil {
			return nil, 0, err
		}
		leaders, revision = []*mvccpb.KeyValue{first}, first.ModRevision
	}
	return leaders[0].Key, revision + 1, o.send(revision, leaders[0])
}

// send fails with errClaimWaits if there is no memory for the response.
func (o *observer) send(revision int64, leader *mvccpb.KeyValue) (err error) {
	if err := o.stream.authorizer.permits.check(o.permit); err != nil {
		return err
	}
	response := &recipe.LeaderResponse{Header: o.server.encode.Header(revision), Kv: leader}
	size := proto.Size(response)
	if size <= wire.MaxCopiedBytes {
		o.claim.Release()
		return o.stream.send(response)
	}
	var granted bool
	o.claim, granted = o.server.admission.Claim(&o.stream.Caller, size, o.claim)
	if !granted {
		return errClaimWaits
	}
	encoded := wire.Pooled(size, func(b []byte) []byte {
		b, err = proto.MarshalOptions{}.MarshalAppend(b, response)
		return b
	})
	if err != nil {
		return err
	}
	admission.Attach(o.claim, encoded)
	o.claim = nil
	return o.stream.send(encoded)
}

func (o *observer) awaitClaim(ctx context.Context) error {
	_ = o.stream.ss.SendHeader(nil) // clients may wait for it; fails if it was sent
	select {
	case <-o.claim.Granted():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// awaitContender waits for the first contender under a name without any.
func (s *recipeServer) awaitContender(ctx context.Context, name string, revision int64) (found *mvccpb.KeyValue, err error) {
	r := kv.Range{Key: []byte(name), End: prefixEnd(name)}
	err = s.watchRange(ctx, r, revision+1, func(_ int64, e kv.Event) (bool, error) {
		if e.Delete {
			return false, nil
		}
		var err error
		found, err = keyValue(e)
		return true, err
	})
	return found, err
}

func keyValue(e kv.Event) (*mvccpb.KeyValue, error) {
	value := new(mvccpb.KeyValue)
	return value, proto.Unmarshal(e.Record, value)
}
