// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/raft"
)

// activity exchanges the counters of clients with the other members.
type activity struct {
	admin.UnimplementedPeerActivityServer
	cluster.View
	server *late[*api.Server] // nil until the member serves clients; other members may call before
}

func newActivity(v cluster.View, server *late[*api.Server]) *activity {
	return &activity{View: v, server: server}
}

// ofOthers asks all other members at once.
func (a *activity) ofOthers(ctx context.Context, r *admin.OwnReportRequest) *admin.ReportResponse {
	ctx, cancel := cluster.WithinHalf(ctx, cluster.StatusTimeout)
	defer cancel()
	members := a.Node.Members()
	responses, reasons := make([]*admin.MemberActivity, len(members)), make([]string, len(members))
	var requests sync.WaitGroup
	for i, other := range members {
		if other.ID != a.Self {
			requests.Go(func() { responses[i], reasons[i] = a.fetch(ctx, other, r) })
		}
	}
	requests.Wait()
	all := new(admin.ReportResponse)
	for i, other := range members {
		if responses[i] != nil {
			all.Members = append(all.Members, responses[i])
		} else if other.ID != a.Self {
			missing := &admin.MissingMember{Id: other.ID, Name: a.MemberName(other.ID), Reason: reasons[i]}
			all.Missing = append(all.Missing, missing)
		}
	}
	return all
}

// fetch returns a member's activity, or why it is missing.
func (a *activity) fetch(
	ctx context.Context, other raft.Member, r *admin.OwnReportRequest,
) (*admin.MemberActivity, string) {
	if a.Peers == nil {
		return nil, "this member has no peer listener"
	}
	response := new(admin.MemberActivity)
	err := a.Peers.Invoke(ctx, other.ID, other.Address, admin.PeerActivity_OwnReport_FullMethodName, r, response)
	switch status.Code(err) {
	case codes.OK:
		return response, ""
	case codes.FailedPrecondition:
		return nil, "it is starting"
	}
	return nil, "no response from " + other.Address + "; see cleatctl status"
}

// OwnReport returns this member's activity to another member.
func (a *activity) OwnReport(_ context.Context, r *admin.OwnReportRequest) (*admin.MemberActivity, error) {
	server := a.server.get()
	if server == nil {
		return nil, status.Error(codes.FailedPrecondition, "the member does not serve clients yet")
	}
	return server.OwnActivity(r), nil
}
