// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/fence"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/peer"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

// consensus is a member's raft node, with its transport and what decides whether it may vote.
type consensus struct {
	tasks   *tasks
	state   lifecycle.State
	storage *storage

	incarnations *fence.Incarnations
	removal      *removal

	// open sets these.
	peers *peer.Transport // nil: no peer listener
	node  *raft.Node
}

// requestHandler handles a request that a member has sent through raft.
type requestHandler func(ctx context.Context, from uint64, request []byte) ([]byte, error)

func newConsensus(t *tasks, state lifecycle.State, s *storage) *consensus {
	return &consensus{
		tasks:        t,
		state:        state,
		storage:      s,
		incarnations: fence.NewIncarnations(t.Listeners.PeerAddress()),
		removal:      newRemoval(t.Process, s.machine, t.faults.ignoreRemoval),
	}
}

// open opens the log, which then replays into the state machine. The caller must shut down
// the node unless it is nil, also after an error.
func (c *consensus) open(handler *late[requestHandler]) (err error) {
	config, machine := c.nodeConfig(handler), c.storage.machine
	if address := c.tasks.Listeners.PeerAddress(); address != "" && c.state.Replicates() {
		c.peers = peer.New(c.tasks.Log, c.tasks.Registry)
		config.Network, config.Address = c.peers, address
	}
	if c.tasks.faults.raft != nil {
		c.tasks.faults.raft(&config)
	}
	switch {
	case c.state.Salvages():
		c.node, err = c.storage.openRaftForSalvage(config, c.tasks.closeTimeout)
	case c.tasks.probe != nil:
		c.node, err = c.tasks.probe.OpenRaft(config, cluster.Machine{Machine: machine}, machine)
	default:
		c.node, err = raft.Open(config, cluster.Machine{Machine: machine})
	}
	if errors.Is(err, raft.ErrRecovering) {
		return c.advisor().ToFinishRecovery(err,
			"remove this member there, and run cleatd join with the arguments that cleatctl invite prints")
	}
	if err != nil {
		return c.advisor().OnDataDir(err)
	}
	end, err := c.node.LogEnd()
	if err != nil && !c.state.Salvages() { // a salvage has applied all that it will
		return c.advisor().OnDataDir(err)
	}
	err = c.tasks.UnlessFatal(func() error { // the replay holds the machine's lock, forever if the store fails
		machine.ForgetLogins(end.Term, end.Index)
		return nil
	})
	if err != nil {
		return err
	}
	c.incarnations.StartAt(c.node.Status())
	return nil
}

func (c *consensus) nodeConfig(handler *late[requestHandler]) raft.Config {
	t, machine, self := c.tasks, c.storage.machine, c.tasks.Dir.MemberID()
	config := t.RaftConfig()
	config.Bootstrap = machine.AppliedIndex() == 0 && t.Dir.Joined() == nil
	config.ElectionTimeout = t.Config().ElectionTimeout
	config.Registerer = t.Registry
	config.DigestAt = machine.DigestAt
	config.MayVote = c.incarnations.MayVote()
	config.HandleRequest = func(ctx context.Context, from uint64, request []byte) ([]byte, error) {
		handle := handler.get()
		return handle(ctx, from, request)
	}
	config.Removed = func() { c.removal.begin(nil, membership.WasExchanged(machine, t.Dir.MemberID())) }
	config.Fatal = func(err error) { t.Fail(noteDivergence(t.Dir, err, t.Log)) }
	if t.Dir.Joined() != nil {
		config.CaughtUp = func() bool { return machine.KnowsMember(self) }
	}
	return config
}

// view returns the cluster as this member sees it. The node must be open.
func (c *consensus) view() cluster.View {
	return cluster.View{
		ClusterID: c.tasks.Dir.ClusterID(),
		Self:      c.tasks.Dir.MemberID(),
		State:     c.state,
		Node:      c.node,
		Machine:   c.storage.machine,
		Store:     c.storage.store,
		Peers:     c.peers,
	}
}

// advisor returns the advisor of the process, which with an open node also knows whether the member has peers.
func (c *consensus) advisor() process.Advisor {
	a := c.tasks.Advisor()
	a.Standing = func() process.Standing {
		switch {
		case c.node == nil:
			return c.tasks.Standing()
		case c.tasks.HasPeers(c.node):
			return process.StandingInCluster
		}
		return process.StandingAlone
	}
	return a
}

// checkSuperseded refuses to start a superseded member that could commit writes alone.
func (c *consensus) checkSuperseded(facts lifecycle.Facts) error {
	why := facts.Superseded
	if why == "" {
		return nil
	}
	if !c.view().HasOtherVoters() && !facts.Yielded {
		return settings.Refusef("data directory %s: %s. "+
			"This member is the only voter and does not start, so join it with cleatd join instead",
			c.tasks.Dir.Path(), why)
	}
	c.tasks.Log.Error(why)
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

// formCluster stores the cluster ID in a new cluster, and raises the data format, so that the first
// request finds the newest one. With other members it does nothing, because they may be down and
// there may be no leader to wait for.
func (c *consensus) formCluster(ctx context.Context, members *membership.Service) error {
	if c.tasks.HasPeers(c.node) || c.state.Salvages() {
		return nil
	}
	ctx, cancel := withApplyTimeout(ctx, c.storage.machine)
	defer cancel()
	if err := awaitLeader(ctx, c.node); err != nil {
		return err
	}
	storedID, err := c.storage.machine.Cluster()
	if err != nil {
		return err
	}
	if storedID != 0 {
		// A member that has data must serve reads even if it cannot write, as on a full disk.
		_ = members.AwaitFormat(ctx) // the background tasks log a failure, and try again
		return nil
	}
	form := state.FormCommand(c.tasks.Dir.ClusterID())
	if _, err := cluster.Committed(c.node.Propose(ctx, form)); err != nil {
		return err
	}
	return members.AwaitFormat(ctx)
}

// awaitSource makes a cluster that was founded as a second site withhold its empty store. The note is
// deleted only when the replicated state records this, and no client is served before then.
func (c *consensus) awaitSource(ctx context.Context) error {
	_, noted, err := c.tasks.Dir.ReadNote(datadir.SecondSiteNote)
	if !noted || c.state.Salvages() {
		return err
	}
	if _, err := cluster.Committed(c.node.Propose(ctx, state.AwaitSourceCommand(true))); err != nil {
		return err
	}
	return c.tasks.Dir.RemoveNote(datadir.SecondSiteNote)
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
