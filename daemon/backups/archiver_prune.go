// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"errors"
	"fmt"

	"github.com/cleatd/cleat/internal/backup/chain"
)

// Pruning deletes what has left the window of continuous-backup-keep. [chain.Chain.Prune] says why
// that keeps every moment inside the window. This file has the rest of the argument: which chain a
// member prunes, when it may, and where the window begins.
//
// A member prunes only the chain that it writes, and it writes only one whose end does not
// contradict its own history; see archiver_history.go. A cluster that starts from old disk images
// therefore begins another chain, and never prunes the one that has the lost writes. The chains of
// other clusters, including those from before a restore or a recovery, are never pruned either.
//
// A member prunes once an hour or after a failed job. Each pruning takes a read index of its own.
// Without the read index, a member that is left over from a lost cluster would keep advancing the
// window on its own, and would delete the past of the chain from which that cluster must be restored.
//
// The read index of a base would not do for the pruning that follows its failure. A base may take an
// hour, and a stopping member begins one without a quorum.
//
// These cases are not covered:
//
//   - A cluster has lost writes, and reaches its target only after its log no longer goes back to
//     the chain's end. It cannot compare the histories, takes the chain for its own, and reports a
//     gap if its revision is higher. The lost writes then expire with the window. Each member
//     decides this for itself, so one that receives a checkpoint may continue a chain that the
//     leader has left.
//   - Members that share a target differ in continuous-backup-keep. The shortest window of those
//     that write applies. The status warns of that.
//   - Something else deletes objects, such as a lifecycle rule of the bucket.

// prune deletes the objects of a chain that are older than the window. It runs beside the
// archiver's goroutine, and so makes its own listing, which must be a complete one anyway.
//
// The window is measured by the cluster's uptime, which members count with their monotonic clocks.
// By the time of day, a clock that jumps a year ahead would put all bases outside the window, and so
// would an outage longer than the window, just when the operator needs the moments before it.
func (a *archiver) prune(ctx context.Context, id chain.ID, compared uint64) error {
	windowStart := a.Machine.Uptime() - a.config.ContinuousBackupKeep // first, so that a quorum confirms it
	current := a.catchUp(ctx)
	if !current {
		return errNoQuorum
	}
	if a.Machine.Replacements() != compared { // the quorum may have another history than the chain
		return errStateReplaced
	}
	c, err := chain.Open(ctx, a.store, id)
	if err != nil {
		return err
	}
	_, err = c.Prune(ctx, windowStart, a.newPause(ctx))
	if _, isBroken := errors.AsType[*chain.BrokenError](err); isBroken {
		return fmt.Errorf("%w; delete that base", err) // the one before it then becomes the anchor
	}
	return err
}
