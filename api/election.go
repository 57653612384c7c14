// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/api/recipe"
	"github.com/cleatd/cleat/auth"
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

func (s *Server) election() *grpc.ServiceDesc {
	return &grpc.ServiceDesc{
		ServiceName: electionService,
		Methods: []grpc.MethodDesc{
			unary(s, electionService, "Campaign", s.campaign),
			unary(s, electionService, "Proclaim", s.proclaim),
			unary(s, electionService, "Leader", s.leader),
			unary(s, electionService, "Resign", s.resign),
		},
		Streams: []grpc.StreamDesc{s.stream(electionService, "Observe", false, true, s.observe)},
	}
}

func (s *Server) campaign(ctx context.Context, c call, r *recipe.CampaignRequest) (any, error) {
	ctx, end, err := s.waitContext(ctx, c, r)
	if err != nil {
		return nil, err
	}
	defer end()
	reply, err := s.winElection(ctx, c, r)
	if err != nil {
		return nil, s.recipeError("Campaign", err)
	}
	return reply, nil
}

func (s *Server) winElection(ctx context.Context, c call, r *recipe.CampaignRequest) (*recipe.CampaignResponse, error) {
	own, err := s.newContender(ctx, c, r.Name, r.Lease)
	if err != nil {
		return nil, err
	}
	response, err := s.runTxn(ctx, c.restarted(), &pb.TxnRequest{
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
func (s *Server) updateValue(ctx context.Context, c call, own contender, value []byte) (*pb.ResponseHeader, error) {
	response, err := s.runTxn(ctx, c.restarted(), &pb.TxnRequest{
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

func (s *Server) proclaim(ctx context.Context, c call, r *recipe.ProclaimRequest) (any, error) {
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

func (s *Server) resign(ctx context.Context, c call, r *recipe.ResignRequest) (any, error) {
	if r.Leader == nil {
		return nil, errMissingLeader
	}
	response, err := s.runTxn(ctx, c, &pb.TxnRequest{
		Compare: []*pb.Compare{createdAt(r.Leader.Key, r.Leader.Rev)}, Success: []*pb.RequestOp{deleteOp(r.Leader.Key)},
	})
	if err != nil {
		return nil, s.recipeError("Resign", err)
	}
	return &recipe.ResignResponse{Header: response.Header}, nil
}

func (s *Server) leader(ctx context.Context, c call, r *recipe.LeaderRequest) (any, error) {
	first, revision, err := s.readKeys(ctx, c, oldestKey(string(r.Name)+"/"))
	switch {
	case err != nil:
		return nil, s.recipeError("Leader", err)
	case len(first) == 0:
		return nil, errNoLeader
	}
	return &recipe.LeaderResponse{Header: s.encode.header(revision), Kv: first[0]}, nil
}

// observe sends the current leader, or the next one if there is none, then each
// of its values until it is gone, and so on.
func (s *Server) observe(stream *rpcStream) error {
	r := new(recipe.LeaderRequest)
	if err := stream.receive(r); err != nil {
		return err
	}
	name := string(r.Name) + "/"
	return s.recipeError("Observe", s.whilePermitted(stream.ctx, stream.caller, name, nil, func(ctx context.Context, p *permit) error {
		for {
			// After a compaction it starts again: only the current leader matters.
			if err := s.observeLeader(ctx, stream, p, name); err != nil && !errors.Is(err, kv.ErrCompacted) {
				return err
			}
		}
	}))
}

// observeLeader returns when the current leader is gone.
func (s *Server) observeLeader(ctx context.Context, stream *rpcStream, p *permit, name string) error {
	response, err := s.readPermitted(ctx, stream.caller, p, &pb.TxnRequest{Success: []*pb.RequestOp{rangeOp(oldestKey(name))}})
	if err != nil {
		return err
	}
	leaders, revision := response.Responses[0].GetResponseRange().Kvs, response.Header.Revision
	if len(leaders) == 0 {
		next, err := s.awaitContender(ctx, name, revision)
		if err != nil {
			return err
		}
		leaders, revision = []*mvccpb.KeyValue{next}, next.ModRevision
	}
	send := func(revision int64, found *mvccpb.KeyValue) error {
		if err := s.checkPermit(p); err != nil {
			return err
		}
		return stream.send(&recipe.LeaderResponse{Header: s.encode.header(revision), Kv: found})
	}
	if err := send(revision, leaders[0]); err != nil {
		return err
	}
	return s.watchRange(ctx, kv.Range{Key: leaders[0].Key}, revision+1, func(revision int64, e kv.Event) (bool, error) {
		if e.Delete {
			return true, nil
		}
		value, err := keyValue(e)
		if err != nil {
			return false, err
		}
		return false, send(revision, value)
	})
}

// awaitContender waits for the first contender under a name without any.
func (s *Server) awaitContender(ctx context.Context, name string, revision int64) (found *mvccpb.KeyValue, err error) {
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
