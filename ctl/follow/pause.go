// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"errors"
	"math"
	"time"

	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/reason"
)

// The member refuses changes that do not fit on the disks of its cluster. The follower then
// pauses. An attempt to continue may hash the source's keys or transfer a snapshot, so the
// attempts back off, unless the member reports more room.

const (
	maxPause = 10 * time.Minute
	// roomGrowth is the fraction by which the member's room must grow to end a pause early.
	roomGrowth = 8
)

// exhaustion is how a member of any version refuses a snapshot that does not fit.
type exhaustion struct{ error }

// isExhaustion reports whether this cluster had no space for changes of the source.
func isExhaustion(err error) bool {
	return errors.As(err, new(exhaustion)) || reason.Is(err, reason.SiteFull)
}

// runWithPauses is run without a limit of failures, and pauses whenever this cluster lacks space.
func (f *Follower) runWithPauses(ctx context.Context, state *admin.FollowState) error {
	for delay := (backoff.Delay{Min: compareInterval, Max: maxPause}); ; {
		full := f.run(ctx, state, math.MaxInt)
		if !isExhaustion(full) {
			return full
		}
		if now, err := f.confirmedState(ctx); err == nil && now.Revision > state.Revision {
			state = now
			delay.Reset()
		}
		f.Report("Paused at revision %d until this cluster has space: %s", state.Revision, exhaustionCause(full))
		state = f.pause(ctx, state, delay.Next())
		if ctx.Err() != nil {
			return nil
		}
		if state.Source == 0 {
			f.Report("This cluster has taken over at revision %d", state.Revision)
			return nil
		}
	}
}

// pause waits until another attempt is due, and returns the last state that it has seen.
// Meanwhile it copies what needs no space.
func (f *Follower) pause(ctx context.Context, state *admin.FollowState, longest time.Duration) *admin.FollowState {
	ctx, cancel := context.WithTimeout(ctx, longest)
	defer cancel()
	least, copied := int64(math.MaxInt64), time.Time{}
	for ; ctx.Err() == nil; _ = backoff.Sleep(ctx, retryDelay) {
		now, err := f.confirmedState(ctx)
		if IsRefusal(err) {
			break // run finds it again
		}
		if err != nil {
			continue
		}
		state, least = now, min(least, now.Room)
		if state.Source == 0 || state.Room > least+least/roomGrowth {
			break
		}
		if time.Since(copied) < compareInterval {
			continue
		}
		copied = time.Now()
		if IsRefusal(f.copyWhilePaused(ctx, state)) { // run reports this, and any other failure that lasts
			break
		}
	}
	return state
}

// copyWhilePaused copies revocations and compactions.
//
// A compaction beyond this cluster's revision would skip changes, so it is repeated only up to
// that revision. This frees the history that the source has discarded too, and keeps every
// current key, which may be the last copy.
func (f *Follower) copyWhilePaused(ctx context.Context, state *admin.FollowState) (err error) {
	f.revocations, err = f.copyRevocations(ctx, f.revocations)
	if err != nil || state.Revision <= max(state.Compacted, 1) {
		return err
	}
	beyond, err := f.isCompactedAtSource(ctx, state.Revision)
	if err != nil {
		return err
	}
	if !beyond {
		return f.compareCompaction(ctx)
	}
	_, err = f.send(ctx, &admin.ReplayRequest{Compacted: state.Revision})
	return err
}

// exhaustionCause returns the member's message, without gRPC's code.
func exhaustionCause(err error) string {
	if e, ok := errors.AsType[exhaustion](err); ok {
		return status.Convert(e.error).Message()
	}
	return reason.Message(err)
}
