// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/daemon/internal/outside"
	"github.com/cleatd/cleat/daemon/internal/partial"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/internal/recovery"
)

// newAdminServer returns the server for the admin API, which also serves status
// requests of other members. The node and the certificates must be open.
func (m *member) newAdminServer() *adminserver.Server {
	return adminserver.New(adminserver.Config{
		Authority:     m.pki,
		Node:          m.node,
		LogEnd:        m.node.LogEnd,
		Store:         m.store,
		Listeners:     m.Listeners.Status,
		Disk:          m.guard.Status,
		Quota:         func() int64 { return max(m.Config().QuotaBytes, 0) },
		Source:        m.machine.Source,
		Alarms:        m.guard.Alarms,
		Refused:       m.incarnations.RecentlyRefused,
		BackupFailure: m.backups.Failure,
		Metrics:       m.Registry,
		Members:       m.members.Statuses,
		CAMembers:     m.view.MemberIDs,
		TrustsOutside: func() bool { return m.port.Digest() != "" },
		Join:          m.owner().Join,
		LogInAgent:    m.owner().BecomeAgent,
		Recover:       m.recoverRunning,
		Reload:        m.RequestReload,
		DeleteKept:    m.DeleteKept,
		CompleteStatus: func(s *admin.StatusResponse) {
			s.Kept = membership.KeptData(m.Dir, m.machine)
			s.OtherClusters = m.detector.List()
			s.Superseded = m.facts.Superseded
			s.Voters = int64(m.Config().Voters)
			s.Incarnation, s.Backups = m.incarnations.ID(), m.backups.Status()
			s.Raft.LagReport, s.ReloadFailure = m.view.LagReport(), m.ReloadFailure()
			s.Raft.FarBehind = m.isFarBehind()
			s.Trust, s.Notices = m.port.Digest(), m.notices()
			s.UnrestrictedNetwork = m.isNetworkUnrestricted(s.Raft)
			if !s.Raft.CatchingUp { // an empty state has format 1
				s.DataFormat = m.members.DataFormat()
			}
			m.repairs.CompleteStatus(s)
			m.turns.CompleteStatus(s)
			m.port.CompleteStatus(s, m.Listeners.ClientURLs(), m.hasOwnClients)
			fence := m.machine.Fence()
			s.Database.FencedBy, s.Database.Closed = fence.Successor, fence.Closed
			if lag, known := m.machine.FollowLag(time.Now()); known {
				s.Database.SourceLag = durationpb.New(lag)
			}
		},
		PeerAddress: m.Listeners.PeerAddress, LoginAddress: m.Listeners.LoginAddress,
		ClusterID: m.Dir.ClusterID(), MemberID: m.Dir.MemberID(),
		Name: m.Config().Name, Version: m.version, DataDir: m.Dir.Path(), Logger: m.Log,
	})
}

func (m *member) recoverRunning(ctx context.Context, r *admin.RecoverRequest) (*admin.RecoverResponse, error) {
	running := recovery.Running{
		Process:   m.Process,
		View:      m.view,
		Members:   m.members,
		Authority: m.pki,
		IsCorrupt: m.repairs.IsCorrupt,
	}
	return running.Recover(ctx, r)
}

// isNetworkUnrestricted reports whether other machines can connect while authentication is off.
// A member that lacks its cluster's state does not know that.
func (m *member) isNetworkUnrestricted(r *admin.Raft) bool {
	return !r.Replaying && !m.machine.Rules().Enabled && m.Listeners.AcceptsRemoteClients()
}

// notices returns the problems that only this member can see.
func (m *member) notices() []*admin.Notice {
	return slices.Concat(
		m.port.Notices(time.Now()),
		m.wildcardNotices(),
		m.addressNotices.list(),
		m.salvageNotices(),
		m.loadingNotices(),
		m.guard.FollowNotices(),
		m.backups.Notices(),
		m.clientNotices(),
		m.agentOnlyNotices(),
	)
}

func (m *member) loadingNotices() []*admin.Notice {
	if m.machine.AwaitsSource() {
		return []*admin.Notice{{
			Check:  "follow",
			What:   "this cluster is a second site, and serves no clients until it has loaded its source",
			Advice: "start cleatctl follow",
		}}
	}
	if !m.machine.Loading() {
		return nil
	}
	return []*admin.Notice{{
		Check:  "follow",
		What:   "this cluster serves no clients, because a load from its source is not complete",
		Advice: "wait for cleatctl follow, or start it again",
	}}
}

// registerAdmin adds the services of the Unix socket that are for root only.
func (m *member) registerAdmin(r grpc.ServiceRegistrar) {
	m.adminServer.Register(r)
	f := &adminserver.Follower{
		Machine:        m.machine,
		Authority:      m.pki,
		Propose:        m.view.Node.Propose,
		Dir:            m.Dir.Path(),
		Disk:           m.guard,
		DescribeAccess: m.describeAccess,
	}
	if m.IsTrial() { // it would serve the source's data in plaintext
		f.Register(partial.Refusing{Next: r, Refusal: process.ErrTrial})
	} else {
		f.Register(r)
	}
	m.backups.Register(r)
	admin.RegisterMaintenanceServer(r, m.turns)
	admin.RegisterTrustServer(r, outside.Service{Port: m.port, HasRootRole: m.hasRootRole})
}
