// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
)

const (
	// quietChecks is the number of checks for which the source must stay unchanged.
	quietChecks = 5
	// maxTakeOverFailures is how often following may fail at one revision in a take-over.
	maxTakeOverFailures = 3
)

// errMaybeTakenOver means that the member has not reported the result of the last step.
var errMaybeTakenOver = errors.New("this cluster may or may not have taken over")

// TakeOver waits until no change is missing, compares the hash, and lets the cluster
// accept changes. With fence it first ends the source's service; fence.go has the steps.
//
// Every check runs once before the fence. If the take-over fails after all, or ctx is done,
// the fence is lifted, unless the source is closed or this cluster may accept writes.
func (f *Follower) TakeOver(ctx context.Context, fence bool) error {
	var raised *sourceFence
	if fence {
		raised = &sourceFence{Follower: f}
		ctx = metadata.AppendToOutgoingContext(ctx, admin.TakeOverHeader, "true")
	}
	state, err := f.takeOver(ctx, raised)
	if err != nil {
		defer f.recordDivergence(ctx, err) // after the fence is lifted
		if ctx.Err() != nil && !errors.Is(err, errMaybeTakenOver) {
			err = errors.New("the take-over was interrupted")
		}
		return errors.Join(err, raised.lift(context.WithoutCancel(ctx), err))
	}
	f.Report("This cluster has taken over at revision %d", state.Revision)
	f.reportGrace(state)
	if err := raised.keep(context.WithoutCancel(ctx)); err != nil {
		return err
	}
	if last, err := f.sourceRevision(ctx); err == nil && last > state.Revision {
		return fmt.Errorf("the source was changed after that, up to revision %d; these changes are only there: stop its clients", last)
	}
	return nil
}

// reportGrace says how long the holders of leases have to reach this cluster.
func (f *Follower) reportGrace(state *admin.FollowState) {
	switch {
	case state.LeaseGrace != nil:
		f.Report("Inherited leases have a grace period of %v, and then their remaining time: let their holders reach this cluster by then",
			state.LeaseGrace.AsDuration().Round(time.Second))
	case len(f.leases) > 0:
		f.Report("Inherited leases have no grace period: they expire unless their holders renew them at this cluster")
	}
}

// TakeOverWithoutSource lets the cluster accept changes although the source cannot be
// asked what is missing.
func (f *Follower) TakeOverWithoutSource(ctx context.Context) error {
	f.limitCalls()
	before, err := f.confirmedState(ctx)
	if err != nil {
		return err
	}
	if err := f.confirmLoss(before); err != nil {
		return err
	}
	state, err := f.calls.TakeOver(ctx, &admin.TakeOverRequest{})
	if err != nil {
		return err
	}
	f.Report("This cluster has taken over at revision %d; later changes of the source are missing", state.Revision)
	if state.Compacted > before.Revision {
		f.Report("The revision was raised and the history compacted, so that no client sees a revision twice")
	} else {
		f.Report("This member is too old to raise the revision: restart the applications that cache keys or hold locks")
	}
	return nil
}

// prepareTakeOver returns the state from which the cluster can follow the source to its end.
func (f *Follower) prepareTakeOver(ctx context.Context, fence *sourceFence) (*admin.FollowState, error) {
	state, err := f.connect(ctx)
	if err != nil {
		return nil, err
	}
	if state.Source == 0 {
		return nil, errors.New("this cluster follows no other one: start with cleatctl follow --from URL")
	}
	if err := fence.find(ctx); err != nil {
		return nil, err
	}
	err = f.checkBeforeLoad(ctx, state)
	if errors.Is(err, errSourceCompacted) {
		return f.load(ctx)
	}
	return state, err
}

func (f *Follower) takeOver(ctx context.Context, fence *sourceFence) (*admin.FollowState, error) {
	state, err := f.prepareTakeOver(ctx, fence)
	if err != nil {
		return nil, err
	}
	bySnapshot := false
	err = f.whileFollowing(ctx, state, func(ctx context.Context) error {
		if fence != nil {
			if err := f.checkReady(ctx); err != nil {
				return err
			}
			bySnapshot = f.hasManyLeases(ctx)
		}
		f.preview(ctx)
		if err := fence.raise(ctx); err != nil {
			return err
		}
		return f.awaitQuiet(ctx)
	})
	if err != nil {
		return nil, err
	}
	if err := f.compareAll(ctx, !bySnapshot); err != nil {
		return nil, err
	}
	if err := fence.close(ctx); err != nil {
		return nil, err
	}
	if bySnapshot {
		err = f.loadLeases(ctx)
	} else {
		err = f.copyLeases(ctx, f.longLeases)
	}
	if err != nil {
		return nil, err
	}
	return f.acceptWrites(ctx, fence != nil)
}

// whileFollowing runs do while the cluster follows the source. A failure of either cancels both.
func (f *Follower) whileFollowing(ctx context.Context, state *admin.FollowState, do func(context.Context) error) error {
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		defer stop()
		err := f.run(ctx, state, maxTakeOverFailures)
		if err == nil && ctx.Err() == nil {
			err = errors.New("this cluster no longer follows the source")
		}
		ended <- err
	}()
	err := do(ctx)
	stop()
	return cmp.Or(<-ended, err)
}

// checkReady makes the calls of the last steps while the source still accepts writes. It
// also waits for the backlog, so that the time without writes is short.
func (f *Follower) checkReady(ctx context.Context) error {
	if _, err := f.usersChanged(ctx); err != nil {
		return err
	}
	if _, err := f.source.Leases(ctx); err != nil {
		return fmt.Errorf("ask the source for its leases: %w", err)
	}
	if err := f.compareHash(ctx, f.awaitRevision); err != nil {
		return err
	}
	_, err := f.confirmedState(ctx)
	return err
}

// awaitQuiet waits until the source has not changed for a while and no change is missing.
func (f *Follower) awaitQuiet(ctx context.Context) error {
	warned := time.Now()
	for quiet, revision := 0, int64(0); quiet < quietChecks; _ = backoff.Sleep(ctx, pollInterval) {
		there, err := f.sourceRevision(ctx)
		if err != nil {
			return err
		}
		quiet++
		if there != revision {
			quiet, revision = 0, there
		}
		if quiet == 0 && time.Since(warned) > compareInterval {
			warned = time.Now()
			f.Report("Waiting: the source still changes (revision %d); stop its clients, or leave out --fence=false", there)
		}
		if err := f.awaitRevision(ctx, there); err != nil {
			return err
		}
	}
	return nil
}

// compareAll is the last comparison, when the source no longer changes. It leaves out the
// leases unless withLeases is set.
func (f *Follower) compareAll(ctx context.Context, withLeases bool) error {
	changed, err := f.usersChanged(ctx)
	if !changed && err == nil {
		changed, err = f.lacksLimits(ctx)
	}
	if changed {
		_, err = f.load(ctx)
	}
	if err != nil {
		return err
	}
	if _, err := f.copyRevocations(ctx, nil); err != nil {
		return err
	}
	if withLeases {
		if err := f.compareLeases(ctx, true); err != nil {
			return err
		}
	}
	return f.compareHash(ctx, f.requireRevision)
}

// requireRevision fails if the source has changed since following has stopped.
func (f *Follower) requireRevision(ctx context.Context, revision int64) error {
	state, err := f.calls.State(ctx, &admin.FollowStateRequest{})
	if err == nil && state.Revision < revision {
		return fmt.Errorf("the source has changed again, up to revision %d: stop its clients, or leave out --fence=false", revision)
	}
	return err
}

// usersChanged reports whether users or roles may differ. etcd 3.4 does not tell when they
// have changed, so they may unless neither cluster has any.
func (f *Follower) usersChanged(ctx context.Context) (bool, error) {
	if differ, err := f.usersDiffer(ctx); status.Code(err) != codes.Unimplemented {
		return differ, err
	}
	there, err := hasUsersOrRoles(ctx, f.source)
	if err != nil {
		return false, fmt.Errorf("ask the source for its users: %w", err)
	}
	here, err := hasUsersOrRoles(ctx, f.here)
	if err != nil {
		return false, fmt.Errorf("ask this cluster for its users: %w", err)
	}
	return there || here, nil
}

func hasUsersOrRoles(ctx context.Context, cluster clientv3.Auth) (bool, error) {
	users, err := cluster.UserList(ctx)
	if err != nil {
		return false, err
	}
	roles, err := cluster.RoleList(ctx)
	if err != nil {
		return false, err
	}
	return len(users.Users)+len(roles.Roles) > 0, nil
}

// acceptWrites ignores the cancellation of ctx: the source may be closed, and the result must be known.
func (f *Follower) acceptWrites(ctx context.Context, fenced bool) (*admin.FollowState, error) {
	ctx = context.WithoutCancel(ctx)
	state, err := f.calls.TakeOver(ctx, &admin.TakeOverRequest{Fenced: fenced, Complete: true})
	if err == nil || errors.Is(rpctypes.Error(err), rpctypes.ErrNoLeader) { // which proposes nothing
		return state, err
	}
	// That the cluster still follows proves nothing: the proposal may be committed later.
	if state, failed := f.confirmedState(ctx); failed == nil && state.Source == 0 {
		return state, nil
	}
	return nil, fmt.Errorf("%w (%v): run the command again until it succeeds, or says that this cluster follows no other one", errMaybeTakenOver, status.Convert(err).Message())
}
