// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/raft"
)

// otherActivity asks all other members at once. It takes at most half of the time until
// ctx is done, so that the caller can still use the result.
func (m *member) otherActivity(ctx context.Context, r *admin.OwnReportRequest) *admin.ReportResponse {
	limit := cluster.StatusTimeout
	if end, bounded := ctx.Deadline(); bounded {
		limit = min(limit, time.Until(end)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	members := m.view.Node.Members()
	replies, reasons := make([]*admin.MemberActivity, len(members)), make([]string, len(members))
	var requests sync.WaitGroup
	for i, other := range members {
		if other.ID != m.view.Self {
			requests.Go(func() { replies[i], reasons[i] = m.fetchActivity(ctx, other, r) })
		}
	}
	requests.Wait()
	all := new(admin.ReportResponse)
	for i, other := range members {
		if replies[i] != nil {
			all.Members = append(all.Members, replies[i])
		} else if other.ID != m.view.Self {
			all.Missing = append(all.Missing, &admin.MissingMember{Id: other.ID, Name: m.view.MemberName(other.ID), Reason: reasons[i]})
		}
	}
	return all
}

// fetchActivity returns a member's activity, or why it is missing.
func (m *member) fetchActivity(ctx context.Context, other raft.Member, r *admin.OwnReportRequest) (*admin.MemberActivity, string) {
	if m.view.Peers == nil {
		return nil, "this member has no peer listener"
	}
	reply := new(admin.MemberActivity)
	switch status.Code(m.view.Peers.Invoke(ctx, other.ID, other.Address, admin.PeerActivity_OwnReport_FullMethodName, r, reply)) {
	case codes.OK:
		return reply, ""
	case codes.Unimplemented:
		return nil, "its version of cleat is too old to report them"
	case codes.FailedPrecondition:
		return nil, "it is starting"
	}
	return nil, "no response from " + other.Address + "; see cleatctl status"
}

// estimateRemaining returns the remaining time of a lease, if this member knows it.
func (m *member) estimateRemaining(id int64) (time.Duration, bool) {
	if m.machine.Source() == 0 {
		return m.keeper.Estimate(id)
	}
	left, err := leaseKeeper{m.keeper, m.machine}.Remaining(id)
	return left, err == nil
}

type peerActivityServer struct {
	admin.UnimplementedPeerActivityServer
	*member
}

// OwnReport returns this member's activity to another member.
func (s peerActivityServer) OwnReport(_ context.Context, r *admin.OwnReportRequest) (*admin.MemberActivity, error) {
	server := s.serverForPeers.Load()
	if server == nil {
		return nil, status.Error(codes.FailedPrecondition, "the member does not serve clients yet")
	}
	return server.OwnActivity(r), nil
}
