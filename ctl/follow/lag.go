// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
)

// reportLag tells the cluster at intervals how long ago the source had a revision that the
// cluster has now, until ctx is done. The read is linearizable: an idle source confirms its
// revision, and a member that is cut off from its cluster does not. The first report
// completes the first load, so the caller must have compared the users and the leases.
func (f *Follower) reportLag(ctx context.Context) {
	for ; ctx.Err() == nil; _ = backoff.Sleep(ctx, compareInterval) {
		asked := time.Now()
		revision, err := f.sourceRevision(ctx)
		if err == nil {
			err = f.awaitRevision(ctx, revision)
		}
		if err == nil {
			err = f.confirmLag(ctx, asked)
		}
		if err != nil && ctx.Err() == nil {
			f.Report("The lag was not measured: %v", err)
		}
	}
}

// confirmLag records that the cluster has all that the source had at a time.
func (f *Follower) confirmLag(ctx context.Context, at time.Time) error {
	_, err := f.send(ctx, &admin.ReplayRequest{Lag: durationpb.New(time.Since(at))})
	return err
}

// confirmLoss says what a take-over without the source loses, and lets the user decline.
func (f *Follower) confirmLoss(state *admin.FollowState) error {
	if state.Source == 0 { // which the take-over reports
		return nil
	}
	switch {
	case state.Loading:
		f.Report("This cluster is at revision %d, and its load from the source is not complete: keys, leases, users and roles "+
			"may be missing or outdated, and authentication may be off", state.Revision)
	case state.Lag == nil:
		f.Report("This cluster is at revision %d, and its lag is unknown", state.Revision)
	default:
		f.Report("This cluster is at revision %d, and may lack the source's changes of the last %s", state.Revision, state.Lag.AsDuration().Round(time.Second))
	}
	if f.Confirm == nil {
		return nil
	}
	return f.Confirm("After the take-over it cannot catch up")
}
