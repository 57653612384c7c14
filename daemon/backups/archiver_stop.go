// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// A clean stop of all members loses no acknowledged write. A member acknowledges a write only
// after it has applied it. It stops serving before it stops its archiver, and then saves all that
// it has applied, whoever leads and with or without a quorum. So each write is saved at the latest
// by the member that acknowledged it, in whatever order the members stop, provided that they
// have the same target. The status warns if they do not. The member then checks that the target
// still has the objects on which its last piece builds, and writes a base if it does not.

const (
	lastStepTimeout = 10 * time.Second
	// lastRecheckTimeout is short, because a member that has nothing to save waits for it, too.
	lastRecheckTimeout = 2 * time.Second
	// StopTimeout is how long the continuous backup may delay a stop. It includes the time to
	// abandon operations on a directory that hangs.
	StopTimeout = lastStepTimeout + 3*time.Second
)

var errChainAhead = errors.New("another member has saved more than this one has applied")

// stop takes a last step, and logs if that cannot save what the chain lacks. The next start
// continues the chain.
func (a *archiver) stop(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lastStepTimeout)
	defer cancel()
	if a.Node.Status().Replaying { // then it has acknowledged nothing
		return
	}
	a.stopping = true
	var err error
	if a.lacksChanges() { // before the recheck, which must not take the time of the last piece
		err = a.lastStep(ctx)
	}
	hasWrittenBase := a.job != nil
	if err == nil && !hasWrittenBase && a.hasLostObjects(ctx) {
		err = a.lastStep(ctx)
	}
	if err != nil && !errors.Is(err, errChainAhead) && a.lacksChanges() {
		a.log.Error("the continuous backup lacks the last changes, unless another member saves them: "+
			"keep the data directory",
			"to", a.config.ContinuousBackupTo, "revision", a.Store.Revision(), "cause", err)
	}
}

// lastStep is a step that waits for its job. It leaves a.job set.
func (a *archiver) lastStep(ctx context.Context) error {
	a.jobAfter = time.Time{} // a base may begin at once
	a.pruned = time.Now()    // and pruning is not due
	err := a.step(ctx)
	if a.job != nil {
		err = cmp.Or(err, <-a.job)
	}
	return err
}

// hasLostObjects reports whether a recheck finds that the chain lacks changes which it has had.
func (a *archiver) hasLostObjects(ctx context.Context) bool {
	if a.restorable == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, lastRecheckTimeout)
	defer cancel()
	if a.chain.Recheck(ctx) != nil { // that is no sign of a loss
		return false
	}
	a.restorable = a.restorableEnd()
	return a.lacksChanges()
}

func (a *archiver) lacksChanges() bool {
	return a.restorable == nil || a.restorable.To.Index < a.Machine.LastChange()
}
