// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

func (d *Daemon) openRaft() error {
	c := raft.Config{
		Dir:             filepath.Join(d.dir.Path(), "raft"),
		Member:          d.dir.MemberID(),
		LogStore:        d.config().RaftLog,
		Bootstrap:       d.machine.AppliedIndex() == 0 && d.dir.Joined() == nil,
		ElectionTimeout: d.config().ElectionTimeout,
		HandleRequest:   d.answerRequest,
		DigestAt:        d.machine.DigestAt,
		Removed:         func() { d.onRemoved(nil) },
		Logger:          d.log,
		Registerer:      d.registry,
		Fatal:           func(err error) { d.fail(d.noteDivergence(err)) },
	}
	d.incarnations = newIncarnations(d.listeners.PeerAddress())
	c.MayVote = d.incarnations.mayVote
	if address := d.listeners.PeerAddress(); address != "" && !d.store.Salvaging() && d.superseded == "" {
		d.peers = peer.New(d.log, d.registry)
		c.Network, c.Address = d.peers, address
	}
	if d.faults.raft != nil {
		d.faults.raft(&c)
	}
	var err error
	switch machine := (replica.Machine{Machine: d.machine}); {
	case d.store.Salvaging():
		d.node, err = d.openRaftForSalvage(c)
	case d.probe != nil:
		d.node, err = d.probe.OpenRaft(c, machine, d.machine)
	default:
		d.node, err = raft.Open(c, machine)
	}
	if errors.Is(err, raft.ErrRecovering) {
		return d.advisor().ToFinishRecovery(err, "remove this member there, move the directory away and join again")
	}
	if err != nil {
		return d.advisor().OnDataDir(err)
	}
	d.incarnations.startAt(d.node.Status())
	// The log syncs its files but not their directory. Without that, a power loss
	// could remove a file with acknowledged entries.
	if err := d.dir.SyncLogDir(); err != nil {
		return err
	}
	if err := d.dir.NoteStart(); err != nil && !datadir.IsDiskFull(err) {
		return err
	}
	return d.checkSuperseded()
}

// noteDivergence adds advice to the error of a member that has applied another history,
// and makes its next starts fail: the leader may by then have truncated the entries that
// show the difference, and its checkpoint would replace the last copy of this history.
func (d *Daemon) noteDivergence(err error) error {
	if !errors.Is(err, raft.ErrDiverged) {
		return err
	}
	// The note names no path, because it is copied with the directory.
	err = fmt.Errorf("%w; keep a copy of its data directory, run `cleatctl member remove %x` on another member, and join again with an empty one; "+
		"if this member has the right data, stop those that do not, and delete the file %q in its data directory, or run `cleatd recover` if no majority is left", err, d.dir.MemberID(), datadir.OutdatedNote)
	if failed := d.dir.WriteNote(datadir.OutdatedNote, err.Error()); failed != nil {
		d.log.Warn("cannot record that the member has diverged; copy its data directory before it starts again", "cause", failed)
	}
	return fmt.Errorf("%w: data directory %s: %w", ErrConfig, d.dir.Path(), err)
}

// The first byte of a request between members that does not go through the log.
// The numbers are part of the protocol between versions.
const (
	requestLease byte = iota + 1
	requestRemoval
	requestHash
)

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

// answerRequest handles a request of another member, or of this one.
func (d *Daemon) answerRequest(ctx context.Context, _ uint64, request []byte) ([]byte, error) {
	if len(request) == 0 {
		return nil, fmt.Errorf("daemon: empty request from a member")
	}
	switch request[0] {
	case requestLease:
		return api.HandleForwardedLease(ctx, forwardedKeeper{d.keeper, d.node}, request[1:])
	case requestRemoval:
		return d.answerRemove(ctx, request[1:])
	case requestHash:
		return d.answerHash(ctx, request[1:])
	}
	return nil, fmt.Errorf("daemon: unknown request type %d from a member; it may run a newer cleatd", request[0])
}

// forwardLeaseRequest sends a request about a lease to the leader.
func (d *Daemon) forwardLeaseRequest(ctx context.Context, request []byte) ([]byte, error) {
	return d.node.Request(ctx, 0, append([]byte{requestLease}, request...))
}

// awaitLeader waits until there is a leader and this member has applied its log.
func (d *Daemon) awaitLeader(ctx context.Context) error {
	retry := time.NewTicker(2 * time.Millisecond)
	defer retry.Stop()
	for {
		err := d.node.AwaitReadIndex(ctx)
		if errors.Is(err, raft.ErrStopped) && len(d.fatal) > 0 {
			return <-d.fatal // the cause, which raft may not know
		}
		if !errors.Is(err, raft.ErrNoLeader) {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		case err := <-d.fatal:
			return err
		case <-retry.C:
		}
	}
}

func (d *Daemon) applyProgress() replica.Progress {
	if d.agent != nil {
		return replica.Progress{} // it has no log
	}
	return replica.ProgressOf(d.node, d.machine)
}

func (d *Daemon) confirmLeadership(ctx context.Context, term uint64) error {
	return d.node.ConfirmLeadership(ctx, term)
}

func (d *Daemon) proposeExpiry(ctx context.Context, term uint64, refs []lease.Ref) error {
	if slices.ContainsFunc(d.machine.Alarms(), func(a state.Alarm) bool { return a.Type == pb.AlarmType_CORRUPT }) {
		return state.ErrCorrupt // older formats would apply it
	}
	refs, done, postponed := d.admitExpiry(refs)
	defer done()
	if len(refs) == 0 {
		return postponed
	}
	_, err := cluster.Committed(d.node.Propose(ctx, state.ExpireCommand(term, refs)))
	return errors.Join(err, postponed)
}

func (d *Daemon) proposeCheckpoint(ctx context.Context, term uint64, remaining map[lease.Ref]int64) error {
	_, err := cluster.Committed(d.node.Propose(ctx, state.CheckpointCommand(term, remaining)))
	return err
}
