// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/incarnation"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

func (m *member) openRaft() error {
	c := raft.Config{
		Dir:             filepath.Join(m.dir.Path(), "raft"),
		Member:          m.dir.MemberID(),
		LogStore:        m.config().RaftLog,
		Bootstrap:       m.machine.AppliedIndex() == 0 && m.dir.Joined() == nil,
		ElectionTimeout: m.config().ElectionTimeout,
		HandleRequest:   m.handleRequest,
		DigestAt:        m.machine.DigestAt,
		Removed:         func() { m.onRemoved(nil) },
		Logger:          m.log,
		Registerer:      m.registry,
		Fatal:           func(err error) { m.fail(m.noteDivergence(err)) },
	}
	m.incarnations = incarnation.NewTable(m.listeners.PeerAddress())
	m.departure = membership.NewDeparture(m.dir, m.machine, m.settings, m.fail, m.log)
	c.MayVote = m.incarnations.MayVote()
	if address := m.listeners.PeerAddress(); address != "" && m.state.Replicates() {
		m.peers = peer.New(m.log, m.registry)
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
		return m.advisor().ToFinishRecovery(lifecycle.Recovering, err, "remove this member there, move the directory away and join again")
	}
	if err != nil {
		return m.advisor().OnDataDir(err)
	}
	end, err := m.node.LogEnd()
	if err != nil && !m.state.Salvages() { // a salvage has applied all that it will
		return m.advisor().OnDataDir(err)
	}
	m.machine.ForgetLogins(end.Term, end.Index)
	m.incarnations.StartAt(m.node.Status())
	m.assemble()
	if err := m.dir.NoteStart(); err != nil && !datadir.IsDiskFull(err) {
		return err
	}
	return m.checkSuperseded()
}

// noteDivergence adds advice to the error of a member that has applied another history,
// and makes its next starts fail: the leader may by then have truncated the entries that
// show the difference, and its checkpoint would replace the last copy of this history.
func (m *member) noteDivergence(err error) error {
	if !errors.Is(err, raft.ErrDiverged) {
		return err
	}
	// The note names no path, because it is copied with the directory.
	err = fmt.Errorf("%w; keep a copy of its data directory, run `cleatctl member remove %x` on another member, and join again with an empty one; "+
		"if this member has the right data, stop those that do not, and delete the file %q in its data directory, or run `cleatd recover` if no majority is left", err, m.dir.MemberID(), datadir.OutdatedNote)
	if failed := m.dir.WriteNote(datadir.OutdatedNote, err.Error()); failed != nil {
		m.log.Warn("cannot record that the member has diverged; copy its data directory before it starts again", "cause", failed)
	}
	return lifecycle.Outdated.Errorf("data directory %s: %w", m.dir.Path(), err)
}

// forwardedKeeper is the lease keeper as other members see it.
type forwardedKeeper struct {
	*lease.Keeper
	node *raft.Node
}

// Remaining first applies what is committed, because the caller may already know a
// newer grant of the ID.
func (k forwardedKeeper) Remaining(id int64) (time.Duration, error) {
	if s := k.node.Status(); s.Leader == s.Member && s.Applied < s.Commit {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if k.node.AwaitReadIndex(ctx) != nil {
			return 0, lease.ErrNotLeading // the caller tries again
		}
	}
	return k.Keeper.Remaining(id)
}

// handleRequest handles a request of another member, or of this one.
func (m *member) handleRequest(ctx context.Context, _ uint64, request []byte) ([]byte, error) {
	if len(request) == 0 {
		return nil, fmt.Errorf("daemon: empty request from a member")
	}
	switch request[0] {
	case cluster.RequestLease:
		return api.HandleForwardedLease(ctx, forwardedKeeper{m.keeper, m.node}, request[1:])
	case cluster.RequestRemoval:
		return m.members.HandleRemoval(ctx, request[1:])
	case cluster.RequestHash:
		return m.divergence.Handle(ctx, request[1:])
	}
	return nil, fmt.Errorf("daemon: unknown request type %d from a member; it may run a newer cleatd", request[0])
}

func (m *member) forwardLeaseRequest(ctx context.Context, request []byte) ([]byte, error) {
	return m.node.Request(ctx, 0, append([]byte{cluster.RequestLease}, request...))
}

// awaitLeader waits until there is a leader and this member has applied its log.
func (m *member) awaitLeader(ctx context.Context) error {
	retry := time.NewTicker(2 * time.Millisecond)
	defer retry.Stop()
	for {
		err := m.node.AwaitReadIndex(ctx)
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

func (m *member) confirmLeadership(ctx context.Context, term uint64) error {
	return m.node.ConfirmLeadership(ctx, term)
}

func (m *member) proposeExpiry(ctx context.Context, term uint64, refs []lease.Ref) error {
	if cluster.IsCorrupt(m.machine) {
		return state.ErrCorrupt // older formats would apply it
	}
	refs, done, postponed := m.guard.AdmitExpiry(refs)
	defer done()
	if len(refs) == 0 {
		return postponed
	}
	_, err := cluster.Committed(m.node.Propose(ctx, state.ExpireCommand(term, refs)))
	return errors.Join(err, postponed)
}

func (m *member) proposeCheckpoint(ctx context.Context, term uint64, remaining map[lease.Ref]int64) error {
	_, err := cluster.Committed(m.node.Propose(ctx, state.CheckpointCommand(term, remaining)))
	return err
}

// checkSuperseded refuses to start a superseded member that needs no other one to write.
func (m *member) checkSuperseded() error {
	why := m.facts.Superseded
	if why == "" {
		return nil
	}
	if !m.view.HasOtherVoters() {
		return lifecycle.SupersededAlone.Errorf("%s. This member is the only voter and does not start: move %s away before it joins", why, m.dir.Path())
	}
	m.log.Error(why)
	return nil
}
