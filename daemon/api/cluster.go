// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/types"

	"github.com/cleatd/cleat/internal/memberlist"
)

// Members lists and changes the cluster's members. Errors that are gRPC
// statuses reach the client unchanged; for etcd's errors the text is etcd's.
type Members interface {
	List() []*pb.Member
	Add(ctx context.Context, peerURLs []string, learner bool) (*pb.Member, error)
	Remove(ctx context.Context, id uint64) error
	Update(ctx context.Context, id uint64, peerURLs []string) error
	Promote(ctx context.Context, id uint64) error
	MoveLeader(ctx context.Context, to uint64) error
}

type clusterServer struct {
	*replica
	members Members
}

func (s *clusterServer) describe(d *description) {
	unary(d, "MemberList", s.memberList)
	unary(d, "MemberAdd", logged(d.log, s.memberAdd))
	unary(d, "MemberRemove", logged(d.log, s.memberRemove))
	unary(d, "MemberUpdate", logged(d.log, s.memberUpdate))
	unary(d, "MemberPromote", logged(d.log, s.memberPromote))
}

// As in etcd, the responses of this service have no revision in their header.

func (s *clusterServer) memberList(ctx context.Context, c call, r *pb.MemberListRequest) (any, error) {
	if r.Linearizable {
		if err := s.sync(ctx, c.start); err != nil {
			return nil, err
		}
	}
	if err := c.awaitRules(ctx); err != nil {
		return nil, err
	}
	if _, err := c.requireUser(ctx); err != nil {
		return nil, err
	}
	members := s.members.List()
	if c.Socket != nil {
		members = memberlist.Local(ctx, members, c.Socket)
	}
	return &pb.MemberListResponse{Header: s.encode.Header(0), Members: members}, nil
}

func (s *clusterServer) memberAdd(ctx context.Context, c call, r *pb.MemberAddRequest) (any, error) {
	if _, err := types.NewURLs(r.PeerURLs); err != nil {
		return nil, rpctypes.ErrGRPCMemberBadURLs
	}
	if err := c.confirmAdmin(ctx, s.deadlines.waitError); err != nil {
		return nil, err
	}
	added, err := s.members.Add(s.deadlines.context(ctx, c.start), r.PeerURLs, r.IsLearner)
	if err != nil {
		return nil, s.deadlines.waitError(ctx, err)
	}
	return &pb.MemberAddResponse{Header: s.encode.Header(0), Member: added, Members: s.members.List()}, nil
}

func (s *clusterServer) memberRemove(ctx context.Context, c call, r *pb.MemberRemoveRequest) (any, error) {
	if err := c.confirmAdmin(ctx, s.deadlines.waitError); err != nil {
		return nil, err
	}
	if err := s.members.Remove(s.deadlines.context(ctx, c.start), r.ID); err != nil {
		return nil, s.deadlines.waitError(ctx, err)
	}
	return &pb.MemberRemoveResponse{Header: s.encode.Header(0), Members: s.members.List()}, nil
}

func (s *clusterServer) memberUpdate(ctx context.Context, c call, r *pb.MemberUpdateRequest) (any, error) {
	if err := c.confirmAdmin(ctx, s.deadlines.waitError); err != nil {
		return nil, err
	}
	if _, err := types.NewURLs(r.PeerURLs); err != nil {
		return nil, rpctypes.ErrGRPCMemberBadURLs
	}
	if err := s.members.Update(s.deadlines.context(ctx, c.start), r.ID, r.PeerURLs); err != nil {
		return nil, s.deadlines.waitError(ctx, err)
	}
	return &pb.MemberUpdateResponse{Header: s.encode.Header(0), Members: s.members.List()}, nil
}

func (s *clusterServer) memberPromote(ctx context.Context, c call, r *pb.MemberPromoteRequest) (any, error) {
	if err := c.confirmAdmin(ctx, s.deadlines.leaderWaitError); err != nil {
		return nil, err
	}
	if err := s.members.Promote(s.deadlines.context(ctx, c.start), r.ID); err != nil {
		return nil, s.deadlines.leaderWaitError(ctx, err)
	}
	return &pb.MemberPromoteResponse{Header: s.encode.Header(0), Members: s.members.List()}, nil
}
