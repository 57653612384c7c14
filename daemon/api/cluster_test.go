// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/raft"
)

// oneMember is the membership of a cluster with one member, which cannot
// change.
type oneMember struct{}

var onlyMember = &pb.Member{ID: 42, Name: "solo", PeerURLs: []string{"https://127.0.0.1:2380"}, ClientURLs: []string{"https://127.0.0.1:2379"}}

func (oneMember) List() []*pb.Member { return []*pb.Member{onlyMember} }

func (oneMember) Add(_ context.Context, urls []string, learner bool) (*pb.Member, error) {
	return &pb.Member{ID: 43, PeerURLs: urls, IsLearner: learner}, nil
}
func (oneMember) Remove(context.Context, uint64) error           { return rpctypes.ErrGRPCMemberNotFound }
func (oneMember) Update(context.Context, uint64, []string) error { return raft.ErrNoLeader }
func (oneMember) Promote(context.Context, uint64) error          { return rpctypes.ErrGRPCMemberNotLearner }
func (oneMember) MoveLeader(context.Context, uint64) error {
	return rpctypes.ErrGRPCBadLeaderTransferee
}

// stuckTransfer is a membership whose leadership transfer never ends.
type stuckTransfer struct{ oneMember }

func (stuckTransfer) MoveLeader(ctx context.Context, _ uint64) error { <-ctx.Done(); return ctx.Err() }

func TestCluster_RespondsLikeEtcd(t *testing.T) {
	s := startServer(t, func(c *Config) { c.Members, c.RequestTimeout = stuckTransfer{}, 50*time.Millisecond })
	cluster := pb.NewClusterClient(s.dial(t))
	ctx := t.Context()
	list, err := cluster.MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	if err != nil || len(list.Members) != 1 || list.Members[0].Name != "solo" || list.Header.Revision != 0 || list.Header.MemberId != 42 {
		t.Errorf("list: %v, %v", list, err)
	}
	added, err := cluster.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{"https://two:2380"}, IsLearner: true})
	if err != nil || added.Member.ID != 43 || !added.Member.IsLearner || !slices.Equal(added.Member.PeerURLs, []string{"https://two:2380"}) {
		t.Errorf("add: %v, %v", added, err)
	}
	maintenance := pb.NewMaintenanceClient(s.dial(t))
	for name, c := range map[string]struct {
		call func() error
		want error
	}{
		"add without a URL": {func() error { _, err := cluster.MemberAdd(ctx, &pb.MemberAddRequest{}); return err }, rpctypes.ErrGRPCMemberBadURLs},
		"add with no port": {func() error {
			_, err := cluster.MemberAdd(ctx, &pb.MemberAddRequest{PeerURLs: []string{"https://x"}})
			return err
		}, rpctypes.ErrGRPCMemberBadURLs},
		"update with a bad URL": {func() error {
			_, err := cluster.MemberUpdate(ctx, &pb.MemberUpdateRequest{ID: 1, PeerURLs: []string{"x"}})
			return err
		}, rpctypes.ErrGRPCMemberBadURLs},
		"update without leader": {func() error {
			_, err := cluster.MemberUpdate(ctx, &pb.MemberUpdateRequest{ID: 1, PeerURLs: []string{"https://x:1"}})
			return err
		}, rpctypes.ErrGRPCNoLeader},
		"remove a stranger":      {func() error { _, err := cluster.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: 1}); return err }, rpctypes.ErrGRPCMemberNotFound},
		"promote a voter":        {func() error { _, err := cluster.MemberPromote(ctx, &pb.MemberPromoteRequest{ID: 42}); return err }, rpctypes.ErrGRPCMemberNotLearner},
		"hand over for too long": {func() error { _, err := maintenance.MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: 1}); return err }, rpctypes.ErrGRPCTimeout},
	} {
		if err := c.call(); status.Code(err) != status.Code(c.want) || status.Convert(err).Message() != status.Convert(c.want).Message() {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}
