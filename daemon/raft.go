// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/incarnation"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/internal/repair/standin"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

func (m *member) openRaft() error {
	c := m.RaftConfig()
	c.Bootstrap = m.machine.AppliedIndex() == 0 && m.Dir.Joined() == nil
	c.ElectionTimeout, c.Registerer = m.Config().ElectionTimeout, m.Registry
	c.HandleRequest, c.DigestAt = m.handleRequest, m.machine.DigestAt
	c.Removed = func() { m.onRemoved(nil, membership.WasExchanged(m.machine, m.Dir.MemberID())) }
	c.Fatal = func(err error) { m.Fail(noteDivergence(m.Dir, err, m.Log)) }
	m.incarnations = incarnation.NewTable(m.Listeners.PeerAddress())
	m.departure = membership.NewDeparture(m.Dir, m.machine, m.Settings, m.stopAfterRemoval, m.Log)
	c.MayVote = m.incarnations.MayVote()
	if m.Dir.Joined() != nil {
		machine, self := m.machine, m.Dir.MemberID()
		c.CaughtUp = func() bool { return machine.KnowsMember(self) }
	}
	if address := m.Listeners.PeerAddress(); address != "" && m.state.Replicates() {
		m.peers = peer.New(m.Log, m.Registry)
		c.Network, c.Address = m.peers, address
	}
	if m.faults.raft != nil {
		m.faults.raft(&c)
	}
	var err error
	switch machine := (replica.Machine{Machine: m.machine}); {
	case m.state.Salvages():
		m.node, err = m.openRaftForSalvage(c)
	case m.probe != nil:
		m.node, err = m.probe.OpenRaft(c, machine, m.machine)
	default:
		m.node, err = raft.Open(c, machine)
	}
	if errors.Is(err, raft.ErrRecovering) {
		return m.Advisor().ToFinishRecovery(err,
			"remove this member there, and run cleatd join with the arguments that cleatctl invite prints")
	}
	if err != nil {
		return m.Advisor().OnDataDir(err)
	}
	end, err := m.node.LogEnd()
	if err != nil && !m.state.Salvages() { // a salvage has applied all that it will
		return m.Advisor().OnDataDir(err)
	}
	machine := m.machine
	err = m.UnlessFatal(func() error { // the replay holds the machine's lock, forever if the store fails
		machine.ForgetLogins(end.Term, end.Index)
		return nil
	})
	if err != nil {
		return err
	}
	m.incarnations.StartAt(m.node.Status())
	m.assemble()
	if err := m.Dir.NoteStart(); err != nil && !datadir.IsDiskFull(err) {
		return err
	}
	m.corruption, err = m.Dir.ResumeDespiteRepair() // before this member connects to others
	if err != nil {
		return err
	}
	return m.checkSuperseded()
}

// stopAfterRemoval stops the removed member. It restarts one that has asked for its repair, or was exchanged.
func (m *member) stopAfterRemoval(err error) {
	m.departed.Do(func() {
		// Unlike the note of the removal, the token is on disk by now.
		repair, _ := m.Dir.ReadRepair()
		removal, _ := m.Dir.ReadRemoval()
		switch {
		case repair.Token != "":
			m.RequestRestart(process.Restart{Reason: standin.RestartReason, Prepare: process.NoChange})
		case removal != nil && removal.Exchanged:
			m.RequestRestart(process.Rejoin())
		default:
			m.Fail(err)
		}
	})
}

// checkSuperseded refuses to start a superseded member that needs no other one to write.
func (m *member) checkSuperseded() error {
	why := m.facts.Superseded
	if why == "" {
		return nil
	}
	if !m.view.HasOtherVoters() && !m.facts.Yielded {
		return settings.Refusef("data directory %s: %s. "+
			"This member is the only voter and does not start, so join it with cleatd join instead",
			m.Dir.Path(), why)
	}
	m.Log.Error(why)
	return nil
}

// noteDivergence adds advice to the error of a member that has applied another history,
// and makes its next starts fail: the leader may by then have truncated the entries that
// show the difference, and its checkpoint would replace the last copy of this history.
func noteDivergence(dir *datadir.Dir, err error, log *slog.Logger) error {
	if !errors.Is(err, raft.ErrDiverged) {
		return err
	}
	// The note names no path, because it is copied with the directory.
	err = fmt.Errorf("%w; if this member has the right data, stop those that do not, "+
		"and run `cleatd recover --force-new-cluster`; "+
		"otherwise run `cleatctl member remove %x` and `cleatctl invite` on another member, "+
		"and `cleatd join` with the printed arguments here, which keeps the data in kept/", err, dir.MemberID())
	if failed := dir.WriteNote(datadir.OutdatedNote, err.Error()); failed != nil {
		log.Warn("cannot record that the member has diverged; copy its data directory before it starts again",
			"cause", failed)
	}
	return settings.Refusef("data directory %s: %w", dir.Path(), err)
}

// handleRequest handles a request of another member, or of this one.
func (m *member) handleRequest(ctx context.Context, _ uint64, request []byte) ([]byte, error) {
	if len(request) == 0 {
		return nil, fmt.Errorf("daemon: empty request from a member")
	}
	switch request[0] {
	case cluster.RequestLease:
		return api.HandleForwardedLease(ctx, forwardedKeeper{m.keeper.Keeper, m.node}, request[1:])
	case cluster.RequestRemoval:
		return m.members.HandleRemoval(ctx, request[1:])
	case cluster.RequestHash:
		return m.divergence.Handle(ctx, request[1:])
	case cluster.RequestRepair:
		return m.repairs.Handle(ctx, request[1:])
	}
	return nil, fmt.Errorf("daemon: unknown request type %d from a member; it may run a newer cleatd", request[0])
}

// formCluster stores the cluster ID in a new cluster. With other members it does
// nothing, because they may be down and there may be no leader to wait for.
func (m *member) formCluster(ctx context.Context) error {
	if m.HasPeers(m.node) || m.state.Salvages() {
		return nil
	}
	ctx, cancel := withApplyTimeout(ctx, m.machine)
	defer cancel()
	if err := awaitLeader(ctx, m.node); err != nil {
		return err
	}
	if cluster, err := m.machine.Cluster(); err != nil || cluster != 0 {
		return err
	}
	if _, err := cluster.Committed(m.node.Propose(ctx, state.FormCommand(m.Dir.ClusterID()))); err != nil {
		return err
	}
	return m.members.Register(ctx)
}

// awaitSource makes a cluster that was founded as a second site withhold its empty store. The note stays
// until the state has that fact, and nobody is served before.
func (m *member) awaitSource(ctx context.Context) error {
	_, noted, err := m.Dir.ReadNote(datadir.SecondSiteNote)
	if !noted || m.state.Salvages() {
		return err
	}
	if _, err := cluster.Committed(m.node.Propose(ctx, state.AwaitSourceCommand(true))); err != nil {
		return err
	}
	return m.Dir.RemoveNote(datadir.SecondSiteNote)
}

// withApplyTimeout returns a context that is canceled when nothing has been applied for
// cluster.StartTimeout. A fixed timeout would fail the start of a member with a long log
// or a large entry.
func withApplyTimeout(ctx context.Context, machine *state.Machine) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		applied := func() [2]uint64 { return [2]uint64{machine.AppliedIndex(), machine.ApplySteps()} }
		for last := applied(); backoff.Sleep(ctx, cluster.StartTimeout) == nil; {
			now := applied()
			if now == last {
				cancel(fmt.Errorf("no entry was applied for %v: %w", cluster.StartTimeout, context.DeadlineExceeded))
			}
			last = now
		}
	})
	return ctx, func() {
		cancel(nil)
		watching.Wait()
	}
}

// awaitLeader waits until there is a leader and this member has applied its log.
func awaitLeader(ctx context.Context, node *raft.Node) error {
	retry := time.NewTicker(2 * time.Millisecond)
	defer retry.Stop()
	for {
		err := node.AwaitReadIndex(ctx)
		if !errors.Is(err, raft.ErrNoLeader) {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		case <-retry.C:
		}
	}
}

func (m *member) applyProgress() replica.Progress {
	return replica.ProgressOf(m.node, m.machine)
}
