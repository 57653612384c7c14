// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

// compareKeys reads pages of about pageBytes, and of at most maxPageKeys.
const (
	pageBytes   = 4 << 20
	maxPageKeys = 1000
)

// errSourceCompacted means that the source has compacted the revision to compare. The
// member compares what is left of it when it loads a snapshot.
var errSourceCompacted = errors.New("the source has compacted this cluster's revision")

// checkNotBehind refuses a source that has lost changes, as after a start from an old disk
// image. Following it would overwrite what may be their last copy.
func (f *Follower) checkNotBehind(ctx context.Context) error {
	state, err := f.confirmedState(ctx)
	if err != nil {
		return err
	}
	if state.Source == 0 {
		return errTakenOver
	}
	there, err := f.source.Get(ctx, "\x00", clientv3.WithSerializable())
	if err == nil && there.Header.Revision < state.Revision { // the member may only lag
		there, err = f.source.Get(ctx, "\x00")
	}
	if err != nil {
		return fmt.Errorf("ask the source for its revision: %w", err)
	}
	if there.Header.Revision < state.Revision {
		return divergence{fmt.Errorf("the source is at revision %d, behind this cluster at %d, which may have the last copy of the lost changes: "+
			"save a snapshot of this cluster, or take over with cleatctl follow --take-over --force", there.Header.Revision, state.Revision)}
	}
	return nil
}

// checkSameHistory refuses a source that has lost changes, even if it has made others
// since. It may fail with errSourceCompacted.
//
// Equal hashes settle it. Unequal ones count only if the source has not compacted up to the
// revision: there, its HashKV returns the hash and the compact revision from before the
// compaction, which covers versions that a cluster filled from a snapshot never had.
func (f *Follower) checkSameHistory(ctx context.Context, revision int64) error {
	if err := f.checkNotBehind(ctx); err != nil || revision <= 1 {
		return err
	}
	there, err := f.source.HashKV(ctx, anyMember, revision)
	if isCompacted(err) || err == nil && there.CompactRevision >= revision {
		return f.compareKeys(ctx, revision)
	}
	if err != nil {
		return fmt.Errorf("ask the source for its hash: %w", err)
	}
	if _, err := f.send(ctx, &admin.ReplayRequest{Compacted: there.CompactRevision}); err != nil {
		return err
	}
	here, err := f.here.HashKV(ctx, anyMember, revision)
	switch {
	case isCompacted(err): // another follower is further
		return nil
	case err != nil:
		return fmt.Errorf("ask this cluster for its hash: %w", err)
	case max(here.CompactRevision, 0) == max(there.CompactRevision, 0) && here.Hash == there.Hash:
		return nil
	}
	return f.compareKeys(ctx, revision) // equal keys can have other hashes, see compareHash
}

// recordDivergence stores in the cluster that the source has lost changes, if cause says so.
// The source's next compaction may remove the evidence, and a reboot starts another follower.
func (f *Follower) recordDivergence(ctx context.Context, cause error) {
	if !errors.As(cause, new(divergence)) {
		return
	}
	if _, err := f.send(context.WithoutCancel(ctx), &admin.ReplayRequest{Diverged: true}); err != nil {
		f.Report("This cluster has not recorded the refusal, so do not follow again: %v", err)
	}
}

// checkBeforeLoad is checkSameHistory, except that it also compares the users, and that a
// source which has lost changes before must prove that it has them again.
func (f *Follower) checkBeforeLoad(ctx context.Context, state *admin.FollowState) error {
	err := f.checkSameHistory(ctx, state.Revision)
	if errors.Is(err, errSourceCompacted) && state.Diverged {
		return refusal{errors.New("the source has lost changes earlier, and has compacted since; this cluster may have the last copy: " +
			"save a snapshot of it, then follow again with an empty cluster; or stop the source for good, and use cleatctl follow --take-over --force")}
	}
	if err != nil && !errors.Is(err, errSourceCompacted) {
		return err
	}
	// The member refuses a snapshot with older users too, but cannot tell a loss from a member that lags.
	_, failed := f.usersDiffer(ctx)
	if failed != nil && status.Code(failed) != codes.Unimplemented { // etcd 3.4
		return failed
	}
	return err
}

// compareKeys compares all keys at a revision. It is slower than a hash, but does not
// depend on the compact revisions. It may fail with errSourceCompacted.
func (f *Follower) compareKeys(ctx context.Context, revision int64) error {
	for from, keys := "\x00", int64(1); ; {
		page, more, err := f.comparePage(ctx, revision, from, keys)
		if status.Code(err) == codes.ResourceExhausted && keys > 1 { // the values have become larger
			keys = max(keys/8, 1)
			continue
		}
		if err != nil || !more {
			return err
		}
		bytes := 0
		for _, kv := range page {
			bytes += len(kv.Key) + len(kv.Value)
		}
		from, keys = string(page[len(page)-1].Key)+"\x00", max(min(keys*pageBytes/int64(bytes), 4*keys, maxPageKeys), 1)
	}
}

// comparePage returns the keys that both sides have from a key on, and whether more follow.
func (f *Follower) comparePage(ctx context.Context, revision int64, from string, keys int64) (page []*mvccpb.KeyValue, more bool, err error) {
	options := []clientv3.OpOption{clientv3.WithFromKey(), clientv3.WithRev(revision), clientv3.WithLimit(keys), clientv3.WithSerializable()}
	there, err := f.source.Get(ctx, from, options...)
	if isCompacted(err) {
		return nil, false, errSourceCompacted
	}
	if err != nil {
		return nil, false, fmt.Errorf("ask the source for its keys: %w", err)
	}
	here, err := f.here.Get(ctx, from, options...)
	switch {
	case isCompacted(err): // another follower is further
		return nil, false, nil
	case err != nil:
		return nil, false, fmt.Errorf("ask this cluster for its keys: %w", err)
	case here.More != there.More, !slices.EqualFunc(here.Kvs, there.Kvs, func(a, b *mvccpb.KeyValue) bool { return proto.Equal(a, b) }):
		return nil, false, errDiffers
	}
	return there.Kvs, there.More && len(there.Kvs) > 0, nil
}

func isCompacted(err error) bool { return errors.Is(rpctypes.Error(err), rpctypes.ErrCompacted) }
