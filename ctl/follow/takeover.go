// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

// TakeOver waits until no change is missing, compares the hash, and lets the cluster
// accept changes. With fence the source accepts no more writes from then on: all its
// members apply the same alarm, and no change comes after it.
func (f *Follower) TakeOver(ctx context.Context, fence bool) error {
	state, err := f.connect(ctx)
	if err != nil {
		return err
	}
	if state.Source == 0 {
		return errors.New("this cluster follows no other one: start with cleatctl follow --from URL")
	}
	// A refusal must come before the fence, or neither cluster accepts writes.
	if err = f.checkSameHistory(ctx, state.Revision); errors.Is(err, errSourceCompacted) {
		state, err = f.load(ctx)
	}
	if err != nil {
		return err
	}
	if fence {
		if err := f.fence(ctx); err != nil {
			return err
		}
	}
	if err := f.loadOldUsers(ctx); err != nil {
		return err
	}
	if err := f.catchUp(ctx, state); err != nil {
		return err
	}
	if err := f.compareLeases(ctx, true); err != nil {
		return err
	}
	if err := f.compareHash(ctx); err != nil {
		return err
	}
	if state, err = f.calls.TakeOver(ctx, &admin.TakeOverRequest{}); err != nil {
		return err
	}
	f.Report("This cluster has taken over at revision %d", state.Revision)
	if last, err := f.sourceRevision(ctx); err == nil && last > state.Revision {
		return fmt.Errorf("the source was changed after that, up to revision %d; these changes are only there: next time stop its clients first, or use --fence", last)
	}
	return nil
}

// TakeOverWithoutSource lets the cluster accept changes although the source cannot be
// asked what is missing.
func (f *Follower) TakeOverWithoutSource(ctx context.Context) error {
	f.calls = admin.NewFollowClient(f.Here.ActiveConnection())
	state, err := f.calls.TakeOver(ctx, &admin.TakeOverRequest{})
	if err == nil {
		f.Report("This cluster has taken over at revision %d; later changes of the source are missing", state.Revision)
	}
	return err
}

// fence raises the alarm CORRUPT at the source, with which etcd refuses all
// writes, those of expiring leases included. It still answers reads.
func (f *Follower) fence(ctx context.Context) error {
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_CORRUPT}
	if _, err := pb.NewMaintenanceClient(f.Source.ActiveConnection()).Alarm(ctx, alarm); err != nil {
		return fmt.Errorf("stop the source: %w", err)
	}
	f.Report("The source accepts no more writes; etcdctl alarm disarm ends that")
	return nil
}

// sourceRevision returns the newest revision of the source, also behind a fence.
func (f *Follower) sourceRevision(ctx context.Context) (int64, error) {
	newest := int64(0)
	for _, endpoint := range f.Source.Endpoints() {
		r, err := f.Source.Status(ctx, endpoint)
		if err != nil {
			return 0, fmt.Errorf("ask the source for its revision: %w", err)
		}
		newest = max(newest, r.Header.Revision)
	}
	return newest, nil
}

// catchUp follows the source until that has not changed for a while and no change is
// missing.
func (f *Follower) catchUp(ctx context.Context, state *admin.FollowState) (err error) {
	following, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		defer close(ended)
		ended <- f.run(following, state)
	}()
	defer func() { // the follower is used again only after it
		stop()
		err = errors.Join(err, <-ended)
	}()
	tick := time.NewTicker(quietCheckInterval)
	defer tick.Stop()
	warned := time.Now()
	for quiet, revision := 0, int64(0); quiet < quietChecks; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case failed := <-ended:
			return cmp.Or(failed, errors.New("this cluster no longer follows the source"))
		case <-tick.C:
		}
		there, err := f.sourceRevision(ctx)
		if err != nil {
			return err
		}
		here, err := f.calls.State(ctx, &admin.FollowStateRequest{})
		if err != nil {
			return err
		}
		if quiet++; there != here.Revision || there != revision {
			quiet = 0
		}
		revision = there
		if quiet == 0 && time.Since(warned) > compareInterval {
			warned = time.Now()
			f.Report("Waiting: the source still changes (revision %d, here %d); stop its clients, or use --fence", there, here.Revision)
		}
	}
	return nil
}

// The source must not change during this many checks.
const (
	quietChecks        = 5
	quietCheckInterval = 100 * time.Millisecond
)

// loadOldUsers takes over users and roles from an etcd that does not tell when they have
// changed.
func (f *Follower) loadOldUsers(ctx context.Context) error {
	if _, err := f.Source.AuthStatus(ctx); status.Code(err) != codes.Unimplemented {
		return nil
	}
	users, err := f.Source.UserList(ctx)
	if err != nil || len(users.Users) == 0 {
		return err
	}
	_, err = f.load(ctx)
	return err
}
