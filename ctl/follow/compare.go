// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
)

// errTakenOver means that the cluster accepts changes itself.
var errTakenOver = errors.New("this cluster has taken over")

// errDiffers means that the cluster is not a copy of its source.
var errDiffers = divergence{errors.New("the hash of the keys differs from the source's: if the source has lost changes, this cluster may have the last copy; " +
	"save a snapshot of it, then follow again with an empty cluster")}

// compare copies what a watch does not report: revocations, users, limits, leases without keys,
// and compactions.
func (f *Follower) compare(ctx context.Context) (err error) {
	if err := f.checkNotBehind(ctx); err != nil {
		return err
	}
	f.revocations, err = f.copyRevocations(ctx, f.revocations)
	if err != nil {
		return err
	}
	if _, err := f.compareUsers(ctx); err != nil {
		return err
	}
	if err := f.compareLimits(ctx); err != nil {
		return err
	}
	if err := f.compareLeases(ctx, false); err != nil {
		return err
	}
	return f.compareCompaction(ctx)
}

// compareCompaction compacts here what the source has compacted. Only a watch that fails
// for that reason tells the revision.
func (f *Follower) compareCompaction(ctx context.Context) error {
	state, err := f.calls.State(ctx, &admin.FollowStateRequest{})
	if err != nil {
		return err
	}
	if state.Source == 0 {
		return errTakenOver
	}
	last := clientv3.WithRev(max(state.Compacted, 1))
	if _, err := f.source.Get(ctx, "\x00", last, clientv3.WithSerializable()); !errors.Is(err, rpctypes.ErrCompacted) {
		return err
	}
	watching, cancel := context.WithTimeout(ctx, f.timeout())
	defer cancel()
	canceled := <-f.Source.Watch(watching, "\x00", last)
	if err := f.checkSource(&pb.WatchResponse{Header: canceled.Header}); err != nil {
		return err
	}
	compacted := canceled.CompactRevision
	if compacted == 0 || compacted > state.Revision { // the changes up to there come first
		return nil
	}
	_, err = f.send(ctx, &admin.ReplayRequest{Compacted: compacted})
	return err
}

// compareUsers returns errNeedsSnapshot if users or roles have changed: only a snapshot
// has the passwords. Otherwise it returns a revision that the source has reached, or
// math.MaxInt64 for a source that cannot be compared.
func (f *Follower) compareUsers(ctx context.Context) (reached int64, err error) {
	differ, reached, err := f.readUsers(ctx)
	if status.Code(err) == codes.Unimplemented { // etcd 3.4; TakeOver loads a last snapshot
		return math.MaxInt64, nil
	}
	if !differ {
		return reached, err
	}
	f.Report("Users or roles have changed at the source; loading a snapshot")
	return 0, errNeedsSnapshot
}

// usersDiffer is readUsers without the revision.
func (f *Follower) usersDiffer(ctx context.Context) (bool, error) {
	differ, _, err := f.readUsers(ctx)
	return differ, err
}

// readUsers reports whether users or roles differ, and the source's revision. Both reads are
// linearizable and this cluster is asked first, so neither a member that lags nor another
// follower can make the source look older.
func (f *Follower) readUsers(ctx context.Context) (differ bool, revision int64, err error) {
	here, err := f.here.AuthStatus(ctx)
	if err != nil {
		return false, 0, err
	}
	there, err := f.source.AuthStatus(ctx)
	if err != nil {
		return false, 0, fmt.Errorf("ask the source for its users: %w", err)
	}
	differ, err = f.hasNewerUsers(ctx, there, here)
	return differ, there.Header.GetRevision(), err
}

// hasNewerUsers refuses a source that has lost changes of its users and roles.
func (f *Follower) hasNewerUsers(ctx context.Context, there, here *clientv3.AuthStatusResponse) (bool, error) {
	if there.AuthRevision > here.AuthRevision {
		return true, nil
	}
	if there.AuthRevision == here.AuthRevision && (there.Enabled || !here.Enabled) { // enabling does not raise the revision
		return there.Enabled != here.Enabled, nil
	}
	state, err := f.confirmedState(ctx)
	switch {
	case err != nil:
		return false, err
	case state.Source == 0:
		return false, errTakenOver
	case state.Loading && state.Revision == 1: // the auth revision may be this cluster's own
		return true, nil
	}
	return false, divergence{errors.New("the source has older users and roles than this cluster, which may have the last copy of the lost changes: " +
		"save a snapshot of this cluster, then follow again with an empty one; or take over with cleatctl follow --take-over --force")}
}

// compareHash compares the hashes of all keys with their history. They depend on the compact
// revision, so this cluster is compacted first. If the compact revisions still differ, it
// compares the keys. It also compares them if the hashes differ: etcd's hash includes both
// changes of a key that one transaction puts and deletes. reach succeeds once this cluster
// has a revision.
func (f *Follower) compareHash(ctx context.Context, reach func(ctx context.Context, revision int64) error) error {
	began := time.Now()
	for attempt := 1; ; attempt++ {
		there, revision, err := f.sourceHash(ctx)
		if err != nil {
			return fmt.Errorf("ask the source for its hash: %w", err)
		}
		// A compaction beyond this cluster's revision would skip the changes in between.
		if err := reach(ctx, revision); err != nil {
			return err
		}
		if _, err := f.send(ctx, &admin.ReplayRequest{Compacted: there.CompactRevision}); err != nil {
			return err
		}
		here, err := f.here.HashKV(ctx, anyMember, revision)
		switch {
		case err != nil && !isCompacted(err):
			return fmt.Errorf("ask this cluster for its hash: %w", err)
		case err == nil && here.CompactRevision == there.CompactRevision && here.Hash != there.Hash:
			err := f.compareKeys(ctx, revision)
			if err == nil {
				f.Report("Revision %d has the same keys as at the source, but another hash of their history (%s)", revision, time.Since(began).Round(time.Millisecond))
			}
			if !errors.Is(err, errSourceCompacted) || attempt == maxHashes {
				return err
			}
		case err == nil && here.CompactRevision == there.CompactRevision:
			f.Report("Revision %d has the same hash as at the source: %08x (%s)", revision, here.Hash, time.Since(began).Round(time.Millisecond))
			return nil
		case attempt == maxHashes:
			f.Report("The clusters are compacted up to different revisions; comparing the keys instead of their hashes")
			if err := f.compareKeys(ctx, revision); !errors.Is(err, errSourceCompacted) {
				return err
			}
			return nil
		}
		_ = backoff.Sleep(ctx, hashRetryDelay) // the source was compacted again
	}
}

const (
	// maxHashes is how many times a hash is requested until the compact revisions are equal.
	maxHashes      = 10
	hashRetryDelay = 200 * time.Millisecond
)

// sourceHash returns the hash of the source with its revision, which etcd tells from 3.6
// on. Before, a hash of the current revision may be of a later one than its header. The
// revision is at least the one that the source had at the call, even if a member lags.
func (f *Follower) sourceHash(ctx context.Context) (r *clientv3.HashKVResponse, revision int64, err error) {
	newest, err := f.sourceRevision(ctx)
	if err != nil {
		return nil, 0, err
	}
	r, err = f.source.HashKV(ctx, anyMember, 0)
	if err != nil {
		return nil, 0, err
	}
	revision = max(cmp.Or(r.HashRevision, r.Header.Revision), newest)
	if r.HashRevision != revision && revision > r.CompactRevision {
		r, err = f.source.HashKV(ctx, anyMember, revision)
	}
	return r, revision, err
}

// sourceRevision returns the newest revision of the source, also behind a fence.
func (f *Follower) sourceRevision(ctx context.Context) (int64, error) {
	r, err := f.source.Get(ctx, "\x00", clientv3.WithCountOnly())
	if err != nil {
		return 0, fmt.Errorf("ask the source for its revision: %w", err)
	}
	return r.Header.Revision, nil
}

// awaitRevision waits until this cluster has a revision, as long as it makes progress.
func (f *Follower) awaitRevision(ctx context.Context, revision int64) error {
	for reached, since := int64(0), time.Now(); ; _ = backoff.Sleep(ctx, pollInterval) {
		state, err := f.calls.State(ctx, &admin.FollowStateRequest{})
		switch {
		case err != nil:
			return err
		case state.Revision >= revision:
			return nil
		case state.Revision > reached:
			reached, since = state.Revision, time.Now()
		case time.Since(since) > f.slowTimeout():
			return fmt.Errorf("this cluster stays at revision %d, and the source is at %d", reached, revision)
		}
	}
}
