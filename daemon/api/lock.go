// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/api/recipe"
)

// errSessionExpired means that the lease expired while its owner waited for the
// lock. The text is that of etcd's client library.
var errSessionExpired = unknownError("mutex: session is expired")

func (s *recipeServer) describeLock(d *description) {
	unary(d, "Lock", waiting(s, "Lock", s.lock))
	unary(d, "Unlock", s.unlock)
}

func (s *recipeServer) lock(ctx context.Context, c call, r *recipe.LockRequest) (any, error) {
	own, err := s.newContender(ctx, c, r.Name, r.Lease)
	if err != nil {
		return nil, err
	}
	first := rangeOp(oldestKey(own.prefix))
	response, err := s.writeTxn(ctx, c.restarted(), &pb.TxnRequest{
		Compare: []*pb.Compare{notCreated(own.key)},
		Success: []*pb.RequestOp{putOp(own, nil), first},
		Failure: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: own.key}), first},
	})
	if err != nil {
		return nil, err
	}
	own.createRevision = response.Header.Revision
	if !response.Succeeded {
		own.createRevision = response.Responses[0].GetResponseRange().Kvs[0].CreateRevision
	}
	locked := &recipe.LockResponse{Header: response.Header, Key: own.key}
	if own.owns(response.Responses[1].GetResponseRange().Kvs[0]) {
		return locked, nil
	}
	revision, err := s.awaitOwnership(ctx, c, own)
	switch {
	case errors.Is(err, errContenderGone):
		return nil, errSessionExpired
	case err != nil:
		s.withdraw(ctx, c, own)
		return nil, err
	}
	locked.Header = s.encode.Header(revision)
	return locked, nil
}

func (s *recipeServer) unlock(ctx context.Context, c call, r *recipe.UnlockRequest) (any, error) {
	response, err := s.writeTxn(ctx, c, txnOf(deleteOp(r.Key)))
	if err != nil {
		return nil, s.recipeError("Unlock", err)
	}
	return &recipe.UnlockResponse{Header: response.Header}, nil
}
