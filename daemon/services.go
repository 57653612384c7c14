// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/disk"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
)

// services are the parts of a member that need the raft log but no certificates, so that they
// can run before a new cluster has created its CA.
type services struct {
	tasks   *tasks
	view    cluster.View
	repairs *late[*repair.Service]

	members    *membership.Service
	exchange   *fence.Exchange
	detector   *fence.Detector
	guard      *disk.Guard
	keeper     *leaseKeeper
	clock      clock
	divergence *repair.DivergenceChecker
	backups    *backups.Service
	scrub      *repair.Scrubber
}

// newServices starts nothing. The node of c must be open.
func newServices(
	t *tasks, c *consensus, quota *disk.Quota, authority *late[*pki.Authority], repairs *late[*repair.Service],
) *services {
	v := c.view()
	s := &services{tasks: t, view: v, repairs: repairs}
	s.members = membership.New(v, membership.Config{
		Dir:          t.Dir,
		Settings:     t.Settings,
		Listeners:    t.Listeners,
		NewestFormat: t.NewestFormat,
		Departure:    c.removal.departure,
		Incarnations: c.incarnations,
		Logger:       t.Log,

		Revoke:          func(ctx context.Context, id uint64) error { return authority.get().RevokeMember(ctx, id) },
		Retire:          func(ctx context.Context, id uint64) (bool, error) { return repairs.get().Retire(ctx, id) },
		InRepair:        func() []state.Member { return repair.Absent(v.Machine) },
		CopiesAreIntact: func(ctx context.Context) bool { return repairs.get().CopiesAreIntact(ctx) },
		TurnHolder:      func() uint64 { return membership.TurnHolder(v.Machine) },
	})
	s.exchange = fence.NewExchange(v, c.incarnations, t.Dir, t.Fail, t.Log)
	s.detector = fence.NewDetector(v, fence.DetectorConfig{
		Dir:          t.Dir,
		Settings:     t.Settings,
		Listeners:    t.Listeners,
		Incarnations: c.incarnations,
		Statuses:     s.members.Statuses,
		Fail:         t.Fail,
		Logger:       t.Log,
		Yield: func() {
			// The directory is reopened, because a join may finish before the restart.
			t.RequestRestart(process.Restart{Reason: "yielding to a recovered cluster", Prepare: t.ReopenDataDir})
		},
	})
	s.guard = disk.NewGuard(v, t.Reserve, quota, t.steps.DiskPoll, t.Log)
	s.keeper = newLeaseKeeper(v, s.guard, t.steps.LeaseCheckpoint, t.Registry, t.Log)
	s.clock = clock{v, t.Log}
	s.divergence = repair.NewDivergenceChecker(v, t.Settings, t.steps.SliceCost, t.Registry, t.Log)
	s.backups = backups.New(v, t.Dir.Path(), t.Reserve, t.Settings, t.Log)
	s.scrub = repair.NewScrubber(v, t.Settings, t.Registry, t.Log)
	return s
}

// startClusterTasks starts the tasks that act within the cluster.
func (s *services) startClusterTasks(run context.Context) {
	t := s.tasks
	t.Supervise(run, "incarnations", s.exchange.Run) // early: until then this member does not vote
	t.Supervise(run, "check for unknown members", func(ctx context.Context) error {
		return s.exchange.CheckStrangers(ctx, s.detector.NoteCopy)
	})
	t.Supervise(run, "disk space check", s.guard.WatchDisks)
	t.Supervise(run, "scrub", s.scrub.Run)
	t.Supervise(run, "scrub for repairs", s.scrub.Serve)
	t.Supervise(run, "quota check", s.guard.WatchQuota)
	t.Supervise(run, "compaction", func(ctx context.Context) error {
		return compactHistory(ctx, s.view, t.Settings, t.Log)
	})
	t.Supervise(run, "join", s.members.RequestMembership)
	t.Supervise(run, "removal receipts", s.members.VoidReceipts)
	t.Supervise(run, "token expiry", s.view.Machine.Tokens().Run)
	t.Supervise(run, "member registration", s.members.KeepRegistered)
	t.Supervise(run, "leader tasks", func(ctx context.Context) error { return s.view.Node.RunAsLeader(ctx, s.lead) })
}

// startOutwardTasks starts the tasks that reach beyond the cluster, and those of repairs. A member
// that yields to another one must not run them.
func (s *services) startOutwardTasks(run context.Context, authority *pki.Authority) {
	t, repairs := s.tasks, s.repairs.get()
	t.Supervise(run, "backup recipients", s.backups.RunAgreement)
	t.Supervise(run, "backups", func(ctx context.Context) error { return s.backups.Run(ctx, t.Registry) })
	t.Supervise(run, "continuous backup", func(ctx context.Context) error {
		return s.backups.RunContinuous(ctx, t.Registry)
	})
	t.Supervise(run, "search for foreign backups", s.backups.RunSurveys)
	t.Supervise(run, "search for other clusters", func(ctx context.Context) error {
		return s.detector.Run(ctx, authority)
	})
	t.Supervise(run, "repair", repairs.Run)
	t.Supervise(run, "addresses for a repair", repairs.KeepPeersNoted)
	t.Supervise(run, "kept data", s.members.DeleteReplaced) // it needs repairs
	t.Supervise(run, "data kept by a repair", repairs.DeleteKept)
}

// lead runs the tasks of the leader until its leadership is over.
func (s *services) lead(ctx context.Context, term uint64) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.keeper.keepLeases(ctx, term) })
	g.Go(func() error { return s.clock.collectExpired(ctx) })
	g.Go(func() error { return s.members.CompleteChanges(ctx, term) })
	g.Go(func() error { return s.members.ExchangeVoters(ctx, term) })
	g.Go(func() error { return s.members.AbandonRemovals(ctx) })
	g.Go(func() error { return s.members.RaiseFormat(ctx) })
	g.Go(func() error { return s.clock.recordTimes(ctx, term) })
	g.Go(func() error { return s.divergence.Run(ctx) })
	g.Go(func() error { return s.guard.HandOverWhenShort(ctx) })
	return g.Wait()
}

// handleRequest handles a request of another member, or of this one.
func (s *services) handleRequest(ctx context.Context, _ uint64, request []byte) ([]byte, error) {
	if len(request) == 0 {
		return nil, fmt.Errorf("daemon: empty request from a member")
	}
	switch request[0] {
	case cluster.RequestLease:
		return api.HandleForwardedLease(ctx, forwardedKeeper{s.keeper.Keeper, s.view.Node}, request[1:])
	case cluster.RequestRemoval:
		return s.members.HandleRemoval(ctx, request[1:])
	case cluster.RequestHash:
		return s.divergence.Handle(ctx, request[1:])
	case cluster.RequestRepair:
		return s.repairs.get().Handle(ctx, request[1:])
	}
	return nil, fmt.Errorf("daemon: unknown request type %d from a member; it may run a newer cleatd", request[0])
}
