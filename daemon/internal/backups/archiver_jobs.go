// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/daemon/internal/chain"
	"github.com/cleatd/cleat/state"
)

// Bases and pruning may take an hour, so they run beside the pieces, one at a time.

// startJob starts the job that is due, if any. Only a member that a quorum confirms runs one.
// The last member to stop has no quorum, so a stopping member may still write a pending base, or
// a base for an existing chain. It starts no new chain: a restore may have replaced its cluster.
// Pruning waits for no failing write, because the target may be full, and for at most one base,
// because under heavy writes the next one is always due.
func (a *archiver) startJob(ctx context.Context) error {
	owed := a.continuous.owesBase.Load()
	if a.needsBase() && time.Since(a.listed) > a.config.ContinuousBackupEvery { // another member may have written one
		if err := a.relist(ctx); err != nil {
			return err
		}
	}
	prune := time.Since(a.pruned) >= relistInterval
	base := (owed || a.needsBase()) && (!prune || a.failure == nil && !a.based)
	if !base && !prune {
		return nil
	}
	if finishes := a.stopping && (owed || a.chain.Tip() != nil); !finishes && !a.catchUp(ctx) {
		return errNoQuorum
	}
	job := a.prune(a.chain.ID)
	if base {
		var err error
		job, err = a.prepareBase(ctx)
		if err != nil {
			return err
		}
		a.continuous.owesBase.Store(false)
	} else {
		a.pruned = time.Now()
	}
	done := make(chan error, 1)
	a.job, a.jobAfter = done, time.Now()
	go func() { done <- job(ctx) }()
	return nil
}

func (a *archiver) finishJob(err error) {
	switch {
	case a.base == nil && errors.Is(err, archive.ErrUndeletable): // a supported setup
		a.log.Info("the keys may not delete objects, so continuous-backup-keep has no effect; let a lifecycle rule expire them", "cause", err)
		a.pruned, err = time.Now().Add(baseInterval), nil // each attempt reads a base
	case err != nil:
		a.jobAfter, a.pruned = time.Now().Add(a.retry.Next()+time.Since(a.jobAfter)), time.Time{} // a long attempt is costly
		if a.base != nil {
			a.continuous.owesBase.Store(true)
		}
	case a.base != nil:
		if !a.continuous.owesBase.Load() { // otherwise this base began before the verification
			a.continuous.unmarked.Store(false)
		}
		a.listed, a.looked = time.Time{}, time.Time{}
		fallthrough
	default:
		a.retry.Reset()
	}
	a.job, a.base, a.based, a.jobFailure = nil, nil, a.base != nil && err == nil, err
}

// prepareBase takes a checkpoint, and ends a piece there.
func (a *archiver) prepareBase(ctx context.Context) (job func(context.Context) error, err error) {
	checkpoint, head, err := a.Machine.HeadCheckpoint()
	if err != nil {
		return nil, err
	}
	o := chain.Object{Moment: chain.Moment{Revision: head.Revision, Time: a.now()}, Uptime: a.Machine.Uptime()}
	if err := a.writePiecesTo(ctx, head, o.Time); err != nil {
		return nil, errors.Join(err, checkpoint.Close())
	}
	o.To = a.positionOf(head)
	o.Size, _ = a.Store.Size()
	if a.tip == nil {
		a.tip = new(o)
	}
	a.base, a.written = new(o), o.To
	c, pause, gap := a.chain, a.basePause(ctx), a.gapBefore(o)
	return func(ctx context.Context) error {
		began := time.Now()
		if err := errors.Join(c.WriteBase(ctx, &o, checkpoint, a.keys, pause), checkpoint.Close()); err != nil {
			_ = a.prune(c.ID)(ctx) // the first failure is reported
			return fmt.Errorf("write a base: %w", err)
		}
		a.log.Info("base of the continuous backup saved", "chain", c.ID.String(), "revision", o.Revision, "bytes", o.Size, "took", time.Since(began).Round(time.Millisecond))
		if gap != "" {
			a.log.Error(gap)
			a.continuous.gaps.Add(1)
			a.continuous.update(func() { a.continuous.status.Gap, a.continuous.gapAt = gap, time.Now() })
		}
		return nil
	}, nil
}

// positionOf may give a later term if the log no longer has the entry, as after a recovery.
// No piece can end there then.
func (a *archiver) positionOf(head state.Head) chain.Position {
	if a.tip != nil && a.tip.To.Index == head.Index {
		return a.tip.To
	}
	term := a.Node.LastApplied().Term
	for e, err := range a.Node.AppliedEntries(head.Index - 1) {
		if err == nil {
			term = e.Term
		}
		break
	}
	return a.position(head.Index, term, head.Digest)
}

// basePause throttles a base. It ends one that takes the reserve, because a checkpoint keeps
// obsolete files, and the target may be on the same disk.
func (a *archiver) basePause(ctx context.Context) func() error {
	pause := a.newPause(ctx)
	before, _ := a.reserve.FreeAboveReserve() // the next call reports the error
	return func() error {
		free, err := a.reserve.FreeAboveReserve()
		if err == nil && free < min(before-chain.PieceBytes, 0) {
			err = errors.New("the disk of the data directory is almost full: free space there")
		}
		return cmp.Or(err, pause())
	}
}

// gapBefore describes what a base does not continue, or returns "".
func (a *archiver) gapBefore(base chain.Object) string {
	if a.newest != nil && a.newest.To != base.To && a.newest.Revision < base.Revision {
		return fmt.Sprintf("the continuous backup has a gap: moments after %v and before %v cannot be restored", a.newest.Moment, base.Moment)
	}
	return a.lost
}
