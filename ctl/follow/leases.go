// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/usertext"
)

// A take-over must read every lease behind the fence. A TTL that was read earlier may be too short: the
// holder may have renewed the lease since, or have granted its ID again with a longer TTL.
//
// etcd's API has two ways to do that. A request for each lease returns its exact remaining time. A
// snapshot has all leases, with their last checkpoint, or else their whole TTL. That is the time that
// a new leader of the source would give them, so it is never less than a holder was promised: a
// renewal resets the checkpoint before it is confirmed. The take-over chooses the faster way, so the
// time without writes is bounded by the size of the data, like that of the hash, however many leases
// there are.

// maxLeaseRequests is how many leases are asked for at once: etcd has no request for
// all of them with their times.
const maxLeaseRequests = 32

// shortTTL is the TTL, in seconds, up to which the grace period of a take-over covers any renewal
// that the source has confirmed. It must not exceed lease.GracePeriod.
const shortTTL = 60

// The requests for a lease take about as long as leaseBytes of a snapshot, or as leaseChanges of its
// changes, each of which this cluster compares with its own. Up to fewLeases, the requests are quick
// in any case.
const (
	leaseBytes   = 16 << 10
	leaseChanges = 25
	fewLeases    = 1000
)

// hasManyLeases reports whether a snapshot of the source is faster than a request for each lease.
// After a failure it reports false, which is safe.
func (f *Follower) hasManyLeases(ctx context.Context) bool {
	list, err := f.source.Leases(ctx)
	if err != nil || len(list.Leases) <= fewLeases {
		return false
	}
	leases := int64(len(list.Leases))
	source, err := f.source.Status(ctx, anyMember)
	if err != nil || source.DbSize >= leases*leaseBytes {
		return false
	}
	changes, err := f.estimateChanges(ctx)
	return err == nil && changes < leases*leaseChanges
}

// estimateChanges counts one change for each key, and one for each revision of the history.
func (f *Follower) estimateChanges(ctx context.Context) (int64, error) {
	state, err := f.calls.State(ctx, &admin.FollowStateRequest{})
	if err != nil {
		return 0, err
	}
	keys, err := f.here.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return 0, err
	}
	return keys.Count + state.Revision - max(state.Compacted, 0), nil
}

// loadLeases copies all leases of the closed source from a snapshot. The take-over is past its point
// of no return, so if the snapshot fails, as on a full disk, it reads the leases one by one.
func (f *Follower) loadLeases(ctx context.Context) error {
	f.Report("The source has many leases; loading a snapshot")
	_, err := f.load(ctx)
	hasFailed := err != nil
	if hasFailed && ctx.Err() == nil {
		f.Report("The snapshot has failed, so each lease is read instead: %s", usertext.Line(status.Convert(err).Message()))
	}
	return f.compareLeases(ctx, hasFailed) // a snapshot removes no lease
}

// compareLeases adds leases that are new at the source, and removes those that are gone
// there. all renews the remaining times of the others too.
//
// The lists only tell which leases to ask for: another follower may add one between them,
// and a member of etcd lists its own, even if it lags. The source's leader decides.
func (f *Follower) compareLeases(ctx context.Context, all bool) error {
	here, err := f.here.Leases(ctx)
	if err != nil {
		return err
	}
	there, err := f.sourceLeases(ctx, here.GetRevision()) // or it may list a lease whose keys are deleted here
	if err != nil {
		return err
	}
	f.leases = map[int64]bool{}
	for _, l := range here.Leases {
		f.leases[int64(l.ID)] = true
	}
	doubtful := maps.Clone(f.leases)
	for _, l := range there {
		if id := int64(l.ID); all || !f.leases[id] {
			doubtful[id] = true
		} else {
			delete(doubtful, id)
		}
	}
	return f.copyLeases(ctx, slices.Collect(maps.Keys(doubtful)))
}

// copyLeases sets or removes leases as they are at the source. It notes in f.longLeases which of
// them are longer than shortTTL.
func (f *Follower) copyLeases(ctx context.Context, all []int64) (err error) {
	f.longLeases = nil
	for ids := range slices.Chunk(all, batchLeases) {
		r := &admin.ReplayRequest{}
		r.Leases, r.RemovedLeases, err = f.readLeases(ctx, ids)
		if err != nil {
			return err
		}
		if _, err := f.send(ctx, r); err != nil {
			return err
		}
		for _, l := range r.Leases {
			f.leases[l.Id] = true
			if l.Ttl > shortTTL {
				f.longLeases = append(f.longLeases, l.Id)
			}
		}
		for _, id := range r.RemovedLeases {
			delete(f.leases, id)
		}
	}
	return nil
}

// sourceLeases lists the leases of a member of the source that has reached a revision.
func (f *Follower) sourceLeases(ctx context.Context, revision int64) ([]clientv3.LeaseStatus, error) {
	for began := time.Now(); ; _ = backoff.Sleep(ctx, pollInterval) {
		r, err := f.source.Leases(ctx)
		switch {
		case err != nil:
			return nil, fmt.Errorf("ask the source for its leases: %w", err)
		case r.GetRevision() >= revision:
			return r.Leases, nil
		case time.Since(began) > f.slowTimeout():
			return nil, fmt.Errorf("a member of the source stays at revision %d, and this cluster is at %d: name the other members in --from", r.GetRevision(), revision)
		}
	}
}

// readLeases returns the leases that the source has, and the IDs of the revoked ones. One
// that has only expired counts as found: a fenced source cannot revoke it, so this cluster must.
func (f *Follower) readLeases(ctx context.Context, ids []int64) (found []*admin.SourceLease, gone []int64, err error) {
	read := make([]*admin.SourceLease, len(ids))
	requests, ctx := errgroup.WithContext(ctx)
	requests.SetLimit(maxLeaseRequests)
	var owners [][]byte
	requests.Go(func() (err error) {
		owners, err = f.sourceOwners(ctx, ids)
		return err
	})
	for i, id := range ids {
		requests.Go(func() error {
			r, err := f.source.TimeToLive(ctx, clientv3.LeaseID(id))
			if err != nil {
				return fmt.Errorf("ask the source for lease %x: %w", id, err)
			}
			if r.GrantedTTL > 0 {
				read[i] = &admin.SourceLease{Id: id, Ttl: r.GrantedTTL, Remaining: max(r.TTL, 1)}
			}
			return nil
		})
	}
	if err := requests.Wait(); err != nil {
		return nil, nil, err
	}
	for i, l := range read {
		if l == nil {
			gone = append(gone, ids[i])
			continue
		}
		if i < len(owners) {
			l.Owner = owners[i]
		}
		found = append(found, l)
	}
	return found, gone, nil
}
