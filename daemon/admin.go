// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/adminserver"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/daemon/waiting"
	"github.com/cleatd/cleat/pki/outside"
)

// administration is a member's admin API, which also serves status requests of other members.
type administration struct {
	tasks        *tasks
	view         cluster.View
	incarnations *fence.Incarnations
	certificates *certificates
	services     *services
	repairs      *repair.Service
	sources      *noticeSources

	server *adminserver.Server
	turns  *membership.Turns
}

func newAdministration(
	t *tasks, c *consensus, certs *certificates, s *services, repairs *repair.Service, sources *noticeSources,
) *administration {
	a := &administration{
		tasks:        t,
		view:         c.view(),
		incarnations: c.incarnations,
		certificates: certs,
		services:     s,
		repairs:      repairs,
		sources:      sources,
	}
	a.server = a.newServer()
	a.turns = membership.NewTurns(a.view, membership.TurnsConfig{
		Status:     a.server.Status,
		InRepair:   s.members.InRepair,
		Socket:     t.Listeners.SocketPath(),
		RunDir:     "/run",
		Registerer: t.Registry,
		Logger:     t.Log,
	})
	return a
}

func (a *administration) newServer() *adminserver.Server {
	owner := process.Leaver{Process: a.tasks.Process, View: a.view, Authority: a.certificates.authority}
	return adminserver.New(adminserver.Config{
		Authority:      a.certificates.authority,
		Node:           a.view.Node,
		LogEnd:         a.view.Node.LogEnd,
		Store:          a.view.Store,
		Listeners:      a.tasks.Listeners.Status,
		Disk:           a.services.guard.Status,
		Quota:          func() int64 { return max(a.tasks.Config().QuotaBytes, 0) },
		Source:         a.view.Machine.Source,
		Alarms:         a.services.guard.Alarms,
		Refused:        a.incarnations.RecentlyRefused,
		BackupFailure:  a.services.backups.Failure,
		Metrics:        a.tasks.Registry,
		Members:        a.services.members.Statuses,
		CAMembers:      a.view.MemberIDs,
		TrustsOutside:  func() bool { return a.certificates.port.Digest() != "" },
		Join:           owner.Join,
		LogInAgent:     owner.BecomeAgent,
		Recover:        a.recoverRunning,
		Reload:         a.tasks.RequestReload,
		DeleteKept:     a.tasks.DeleteKept,
		CompleteStatus: a.completeStatus,
		PeerAddress:    a.tasks.Listeners.PeerAddress,
		LoginAddress:   a.tasks.Listeners.LoginAddress,
		ClusterID:      a.tasks.Dir.ClusterID(),
		MemberID:       a.tasks.Dir.MemberID(),
		Name:           a.tasks.Config().Name,
		Version:        a.tasks.version,
		DataDir:        a.tasks.Dir.Path(),
		Logger:         a.tasks.Log,

		AddAgentAccess:    a.sources.local.add,
		RemoveAgentAccess: a.sources.local.remove,
	})
}

// completeStatus adds what the admin server cannot find out by itself.
func (a *administration) completeStatus(s *admin.StatusResponse) {
	s.Kept = membership.KeptData(a.tasks.Dir, a.view.Machine)
	s.OtherClusters = a.services.detector.List()
	s.Superseded = a.sources.facts.Superseded
	s.Voters = int64(a.tasks.Config().Voters)
	s.Incarnation, s.Backups = a.incarnations.ID(), a.services.backups.Status()
	s.Raft.LagReport, s.ReloadFailure = a.view.LagReport(), a.tasks.ReloadFailure()
	s.Raft.FarBehind = a.sources.clients.isFarBehind()
	s.Limits = a.sources.clients.limits()
	s.Trust, s.Notices = a.certificates.port.Digest(), a.sources.notices()
	s.UnrestrictedNetwork = a.isNetworkUnrestricted(s.Raft)
	if !s.Raft.CatchingUp { // an empty state has format 1
		s.DataFormat = a.services.members.DataFormat()
	}
	a.sources.local.completeStatus(s)
	a.repairs.CompleteStatus(s)
	a.turns.CompleteStatus(s)
	a.certificates.port.CompleteStatus(s, a.tasks.Listeners.ClientURLs(), a.certificates.hasOwnClients)
	fence := a.view.Machine.Fence()
	s.Database.FencedBy, s.Database.Closed = fence.Successor, fence.Closed
	if lag, known := a.view.Machine.FollowLag(time.Now()); known {
		s.Database.SourceLag = durationpb.New(lag)
	}
}

func (a *administration) recoverRunning(ctx context.Context, r *admin.RecoverRequest) (*admin.RecoverResponse, error) {
	running := restore.RunningRecovery{
		Process:   a.tasks.Process,
		View:      a.view,
		Members:   a.services.members,
		Authority: a.certificates.authority,
		IsCorrupt: a.repairs.IsCorrupt,
	}
	return running.Recover(ctx, r)
}

// isNetworkUnrestricted reports whether other machines can connect while authentication is off.
// It is false while the member replays its log, because it may not know the current setting.
func (a *administration) isNetworkUnrestricted(r *admin.Raft) bool {
	return !r.Replaying && !a.view.Machine.Rules().Enabled && a.tasks.Listeners.AcceptsRemoteClients()
}

// register adds the services of the Unix socket that are for root only.
func (a *administration) register(r grpc.ServiceRegistrar) {
	a.server.Register(r)
	f := &adminserver.Follower{
		Machine:        a.view.Machine,
		Authority:      a.certificates.authority,
		Propose:        a.view.Node.Propose,
		Dir:            a.tasks.Dir.Path(),
		Disk:           a.services.guard,
		DescribeAccess: a.certificates.describeAccess,
	}
	if a.tasks.IsTrial() { // it would serve the source's data in plaintext
		f.Register(waiting.RefusingRegistrar{Next: r, Refusal: process.ErrTrial})
	} else {
		f.Register(r)
	}
	a.services.backups.Register(r)
	admin.RegisterMaintenanceServer(r, a.turns)
	admin.RegisterTrustServer(r, outside.Service{Port: a.certificates.port, HasRootRole: a.certificates.hasRootRole})
}
