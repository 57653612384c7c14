// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/state"
)

// A job is the writing of a base, or a pruning. Either may take an hour, so it runs in a goroutine
// of its own while the archiver keeps writing pieces. One job runs at a time.
type job func(context.Context) error

// startJob starts the job that is due, if any.
func (a *archiver) startJob(ctx context.Context) error {
	owesBase := a.continuous.owesBase.Load()
	listingIsOld := time.Since(a.listed) > a.config.ContinuousBackupEvery
	if a.needsBase() && listingIsOld { // another member may have written one
		if err := a.relist(ctx); err != nil {
			return err
		}
	}
	baseDue := owesBase || a.needsBase()
	pruningDue := time.Since(a.pruned) >= relistInterval
	if !baseDue && !pruningDue {
		return nil
	}

	// Only a member that a quorum confirms runs a job. But the last member to stop has no quorum,
	// and may have the only copy of the last writes. So a stopping member may still write a base that
	// it owes, or one for a chain that exists. It begins no new chain, because a restore may have
	// replaced its cluster. Pruning is never due then; see stop.
	continuesChain := owesBase || a.chain.Tip() != nil
	needsQuorum := !a.stopping || !continuesChain
	if needsQuorum {
		current := a.catchUp(ctx)
		if !current {
			return errNoQuorum
		}
	}

	// If both are due, the base goes first, with two exceptions. If the last step has failed, the
	// target may be full, and only pruning can help. If the last job was a base already, writes may
	// be so heavy that the next one is always due, and pruning would never get its turn.
	pruningGoesFirst := pruningDue && (a.failure != nil || a.based)
	if baseDue && !pruningGoesFirst {
		writeBase, err := a.prepareBase(ctx)
		if err != nil {
			return err
		}
		a.continuous.owesBase.Store(false)
		a.runJob(ctx, writeBase)
		return nil
	}
	id, compared := a.chain.ID, a.compared // the job must not read what the next step may change
	a.pruned = time.Now()
	a.runJob(ctx, func(ctx context.Context) error { return a.prune(ctx, id, compared) })
	return nil
}

// runJob starts the job's goroutine. The archiver receives its result from a.job before it returns.
func (a *archiver) runJob(ctx context.Context, run job) {
	done := make(chan error, 1)
	a.job = done
	a.jobAfter = time.Now()
	go func() { done <- run(ctx) }()
}

// finishJob records the result of a job, and decides when the next one is due.
func (a *archiver) finishJob(err error) {
	wasBase := a.base != nil
	switch {
	case !wasBase && errors.Is(err, archive.ErrUndeletable): // a supported setup
		a.log.Info("the keys may not delete objects, so continuous-backup-keep has no effect; "+
			"let a lifecycle rule expire them", "cause", err)
		a.pruned = time.Now().Add(baseInterval) // each attempt reads a base, so make them rare
		err = nil
	case err != nil:
		took := time.Since(a.jobAfter) // a long attempt is costly, and adds to the delay
		a.jobAfter = time.Now().Add(a.retry.Next() + took)
		a.pruned = time.Time{} // pruning is due at once
		if wasBase {
			a.continuous.owesBase.Store(true)
		}
	case wasBase:
		// If a base is owed again, a verification has found the chain broken since this one began.
		if !a.continuous.owesBase.Load() {
			a.continuous.unmarked.Store(false)
		}
		a.listed = time.Time{} // the next step is due at once, and lists the new base
		a.looked = time.Time{}
		a.retry.Reset()
	default:
		a.retry.Reset()
	}
	a.job = nil
	a.base = nil
	a.based = wasBase && err == nil
	a.jobFailure = err
}

// prepareBase takes a checkpoint, and returns the job that writes it as a base.
//
// It first writes the pieces up to the checkpoint, so that one of them ends exactly there. That
// links the base into the chain's path. Otherwise the next pieces would build either on the base or
// on the earlier pieces, but not on both.
func (a *archiver) prepareBase(ctx context.Context) (job, error) {
	checkpoint, head, err := a.Machine.HeadCheckpoint()
	if err != nil {
		return nil, err
	}
	if a.Machine.Replacements() != a.compared {
		return nil, errors.Join(errStateReplaced, checkpoint.Close())
	}
	o := chain.Object{Revision: head.Revision, Time: a.now(), Uptime: a.Machine.Uptime()}
	if err := a.writePiecesTo(ctx, head, o.Time); err != nil {
		return nil, errors.Join(err, checkpoint.Close())
	}
	o.To = a.positionOf(head)
	o.Size, _ = a.Store.Size() // an estimate

	// The job changes o, so the archiver gets copies.
	if a.tip == nil { // the next pieces need not wait until the base is complete
		a.tip = new(o)
	}
	a.base = new(o)
	a.baseOf = a.compared
	a.written = o.To

	c, keys, compared := a.chain, a.keys, a.compared
	pause := a.basePause(ctx)
	gap := a.gapBefore(o)
	return func(ctx context.Context) error {
		began := time.Now()
		err := c.WriteBase(ctx, &o, checkpoint, keys, pause)
		if err = errors.Join(err, checkpoint.Close()); err != nil {
			_ = a.prune(ctx, c.ID, compared) // the target may be full; the first failure is reported
			return fmt.Errorf("write a base: %w", err)
		}
		a.log.Info("base of the continuous backup saved", "chain", c.ID.String(), "revision", o.Revision,
			"bytes", o.Size, "took", time.Since(began).Round(time.Millisecond))
		if gap != "" {
			a.reportGap(gap)
		}
		return nil
	}, nil
}

// reportGap may be called by a job.
func (a *archiver) reportGap(gap string) {
	a.log.Error(gap)
	a.continuous.gaps.Add(1)
	a.continuous.update(func() {
		a.continuous.status.Gap = gap
		a.continuous.gapAt = time.Now()
	})
}

// positionOf returns the position of a checkpoint. If the log no longer has that entry, as after a
// recovery, the term may be a later one. That is harmless, because no piece can end there then.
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

// basePause throttles a base. It aborts one that takes the reserve, because a checkpoint keeps
// obsolete files, and the target may be on the same disk.
func (a *archiver) basePause(ctx context.Context) func() error {
	pause := a.newPause(ctx)
	before, _ := a.reserve.FreeAboveReserve() // the next call reports the error
	return func() error {
		free, err := a.reserve.FreeAboveReserve()
		usesReserve := free < 0
		hasShrunk := free < before-chain.PieceBytes // a base may begin within the reserve
		if err == nil && usesReserve && hasShrunk {
			err = errors.New("the disk of the data directory is almost full: free space there")
		}
		pauseErr := pause()
		return cmp.Or(err, pauseErr)
	}
}

// gapBefore describes what a base does not continue, or returns "".
func (a *archiver) gapBefore(base chain.Object) string {
	isUnlinked := a.newest != nil && a.newest.To != base.To
	if isUnlinked && a.newest.Revision < base.Revision {
		return fmt.Sprintf("the continuous backup has a gap: moments after %v and before %v cannot be restored",
			a.newest.Moment, base.Moment)
	}
	return a.lost
}
