// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/raft"
)

// Statuses asks all members for their status at once. It needs no leader.
func (s *Service) Statuses(ctx context.Context, metrics []string) []*admin.MemberStatus {
	ctx, cancel := cluster.WithinHalf(ctx, cluster.StatusTimeout)
	defer cancel()
	servers := s.Node.Members()
	var all []*admin.MemberStatus
	var requests sync.WaitGroup
	for _, m := range s.Known() {
		record, _ := s.Machine.Member(m.ID) // zero if the member has just been removed
		entry := &admin.MemberStatus{Id: m.ID, Name: m.Name, Learner: m.IsLearner, LearnerForGood: record.Learner, Leaving: record.Leaving}
		all = append(all, entry)
		at, listed := cluster.FindMember(servers, m.ID)
		entry.Address = at.Address
		switch {
		case m.ID == s.Self:
		case !listed:
			entry.Announced, entry.Unreached = true, "it was added but has not joined yet"
		case s.Peers == nil:
			entry.Unreached = "this member has no peer listener"
		default:
			requests.Go(func() { s.fetchMemberStatus(ctx, at, metrics, entry) })
		}
	}
	requests.Wait()
	slices.SortFunc(all, func(a, b *admin.MemberStatus) int { return cmp.Compare(a.Id, b.Id) })
	return all
}

// Known returns the member list. Before the replay it adds the members
// that only the log knows, without names: the state may be older than their join.
func (s *Service) Known() []*pb.Member {
	replaying := s.Node.Status().Replaying
	members := s.List()
	if !replaying {
		return members
	}
	for _, server := range s.Node.Members() {
		if slices.ContainsFunc(members, func(m *pb.Member) bool { return m.ID == server.ID }) {
			continue
		}
		m := &pb.Member{ID: server.ID, IsLearner: server.Learner}
		if server.ID == s.Self {
			m.Name = s.Settings.Config().Name
		}
		members = append(members, m)
	}
	return members
}

// fetchMemberStatus requests the status of one member. It estimates the
// difference of the clocks as NTP does: the other clock was read in the middle
// of the round trip.
func (s *Service) fetchMemberStatus(ctx context.Context, at raft.Member, metrics []string, entry *admin.MemberStatus) {
	response, sent := new(admin.StatusResponse), time.Now()
	request := &admin.StatusRequest{Metrics: metrics}
	err := s.Peers.Invoke(ctx, at.ID, at.Address, admin.Peer_Status_FullMethodName, request, response)
	roundTrip := time.Since(sent)
	switch {
	case err != nil && ctx.Err() != nil:
		entry.Unreached = "no response from " + at.Address + " within " + roundTrip.Round(100*time.Millisecond).String()
	case err != nil:
		entry.Corrupt = corruptMemberIn(err)
		causes := strings.Split(status.Convert(err).Message(), raft.ErrUnreachable.Error()+": ")
		entry.Unreached = causes[len(causes)-1]
		if strings.Count(entry.Unreached, `"`) == 1 { // gRPC quotes the dialer's error
			entry.Unreached = strings.TrimSuffix(entry.Unreached, `"`)
		}
	default:
		entry.Status, entry.Name = response, cmp.Or(entry.Name, response.Name)
		entry.RoundTrip = durationpb.New(roundTrip)
		entry.Ahead = durationpb.New(response.Time.AsTime().Sub(sent.Add(roundTrip / 2)))
	}
}

// corruptMemberIn returns what a member that waits for its repair has said of itself, or nil.
func corruptMemberIn(err error) *admin.CorruptMember {
	for _, detail := range status.Convert(err).Details() {
		if corrupt, ok := detail.(*admin.CorruptMember); ok {
			return corrupt
		}
	}
	return nil
}
