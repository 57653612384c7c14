// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/disk"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/raft"
)

// leaseKeeper connects a lease.Keeper with the cluster. While the cluster follows another
// one, that source decides when leases expire, and the keeper does not run. Neither does it
// once a take-over has closed the cluster.
type leaseKeeper struct {
	*lease.Keeper
	cluster.View
	guard *disk.Guard
}

func newLeaseKeeper(v cluster.View, guard *disk.Guard, checkpointInterval time.Duration, r prometheus.Registerer, log *slog.Logger) *leaseKeeper {
	k := &leaseKeeper{View: v, guard: guard}
	k.Keeper = lease.NewKeeper(v.Machine.Leases(), lease.KeeperOptions{
		ConfirmLeadership: k.confirmLeadership, Expire: k.proposeExpiry, Checkpoint: k.proposeCheckpoint,
		CheckpointInterval: checkpointInterval, Logger: log, Registerer: r,
		Grace: v.Machine.LeaseGrace, ShortenGrace: k.proposeGrace,
	})
	return k
}

// ownsLeases reports whether this cluster measures the time of its leases. One with an old data
// format does not: it refuses writes, so a client could not replace the keys of an expired lease.
func (k *leaseKeeper) ownsLeases() bool {
	return k.Machine.Migrated() && k.Machine.Source() == 0 && !k.Machine.Fence().Closed
}

// confirmLeadership is the last step of a renewal. It refuses those that come between the closing of
// the cluster and the keeper's stop, also for a member that has not applied the closing yet.
func (k *leaseKeeper) confirmLeadership(ctx context.Context, term uint64) error {
	if err := k.Node.ConfirmLeadership(ctx, term); err != nil {
		return err
	}
	if k.Machine.Fence().Closed {
		return state.ErrFenced
	}
	return nil
}

// keepLeases runs the lease keeper while this member leads in term.
func (k *leaseKeeper) keepLeases(ctx context.Context, term uint64) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	for ctx.Err() == nil {
		_ = k.Await(ctx, k.ownsLeases) // the keeper returns at once if ctx is done
		run, stop := context.WithCancel(ctx)
		watching.Go(func() { // returns with the keeper
			defer stop()
			_ = k.Await(run, func() bool { return !k.ownsLeases() }) // it stops either way
		})
		if err := k.Run(run, term); run.Err() == nil {
			stop()
			return err
		}
	}
	return ctx.Err()
}

func (k *leaseKeeper) proposeExpiry(ctx context.Context, term uint64, refs []lease.Ref) error {
	if cluster.IsCorrupt(k.Machine) {
		return state.ErrCorrupt // the state would refuse it
	}
	if k.Machine.Fence().Raised() {
		return state.ErrFenced // the state would refuse it
	}
	refs, done, postponed := k.guard.AdmitExpiry(refs)
	defer done()
	if len(refs) == 0 {
		return postponed
	}
	_, err := cluster.Committed(k.Node.Propose(ctx, state.ExpireCommand(term, refs)))
	return errors.Join(err, postponed)
}

func (k *leaseKeeper) proposeCheckpoint(ctx context.Context, term uint64, remaining map[lease.Ref]int64) error {
	_, err := cluster.Committed(k.Node.Propose(ctx, state.CheckpointCommand(term, remaining)))
	return err
}

func (k *leaseKeeper) proposeGrace(ctx context.Context, left time.Duration) error {
	command, err := k.Machine.ShortenGraceCommand(left)
	if command != nil {
		_, err = cluster.Committed(k.Node.Propose(ctx, command))
	}
	return err
}

// Renew refuses a lease of the source: its holder must renew it there.
func (k *leaseKeeper) Renew(ctx context.Context, id int64) (ttl int64, err error) {
	if k.Machine.Source() != 0 {
		return 0, state.ErrFollowing
	}
	return k.Keeper.Renew(ctx, id)
}

// Remaining returns the remaining time of a lease. For a lease of the source, that is what
// the source has last reported. In a closed cluster it is the last checkpoint, which is no less.
func (k *leaseKeeper) Remaining(id int64) (time.Duration, error) {
	if k.ownsLeases() {
		return k.Keeper.Remaining(id)
	}
	l, known := k.Machine.Leases().Lookup(id)
	if !known {
		return 0, lease.ErrNotFound
	}
	return time.Duration(l.Remaining) * time.Second, nil
}

// estimateRemaining returns the remaining time of a lease, if this member knows it.
func (k *leaseKeeper) estimateRemaining(id int64) (time.Duration, bool) {
	if k.ownsLeases() {
		return k.Estimate(id)
	}
	left, err := k.Remaining(id)
	return left, err == nil
}

func (k *leaseKeeper) forwardToLeader(ctx context.Context, request []byte) ([]byte, error) {
	return k.Node.QueryLeader(ctx, append([]byte{cluster.RequestLease}, request...))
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
