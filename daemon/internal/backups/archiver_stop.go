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
// have the same target. The status warns if they do not.

const (
	lastStepTimeout = 10 * time.Second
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
	if !a.lacksChanges() || a.Node.Status().Replaying { // then it has acknowledged nothing
		return
	}
	a.stopping = true
	a.jobAfter = time.Time{} // a base may begin at once
	a.pruned = time.Now()    // and pruning is not due
	err := a.step(ctx)
	if a.job != nil {
		err = cmp.Or(err, <-a.job)
	}
	if err != nil && !errors.Is(err, errChainAhead) && a.lacksChanges() {
		a.log.Error("the continuous backup lacks the last changes, unless another member saves them: "+
			"keep the data directory",
			"to", a.config.ContinuousBackupTo, "revision", a.Store.Revision(), "cause", err)
	}
}

func (a *archiver) lacksChanges() bool {
	return a.restorable == nil || a.restorable.To.Index < a.Machine.LastChange()
}
