// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/onecluster"
)

// An address can pass to another cluster while a follower runs, at either end. So every
// response of the source is checked for its cluster ID, and so is this cluster before a
// follower believes that it has taken over.

// changedSource is the refusal of a response that comes from another cluster than the source.
type changedSource onecluster.ChangedError

func (c changedSource) Error() string { return "at the source, " + onecluster.ChangedError(c).Error() }

func (c changedSource) Unwrap() error { return refusal{onecluster.ChangedError(c)} }

// checkSource refuses a response that comes from another cluster than the source.
func (f *Follower) checkSource(response any) error {
	want, got := f.sourceID.Load(), onecluster.ClusterOf(response)
	if want == 0 || got == 0 || got == want {
		return nil
	}
	return changedSource{From: want, To: got}
}

// connect learns the IDs of both clusters. It refuses another source than the recorded one,
// even with the same history: that may be a copy, such as a drill of a restore, and a
// take-over would fence it in place of the cluster that accepts the writes.
func (f *Follower) connect(ctx context.Context) (*admin.FollowState, error) {
	f.limitCalls()
	f.sourceID.Store(0)
	members, err := f.source.MemberList(ctx)
	if err != nil {
		return nil, fmt.Errorf("ask the source for its ID: %w", err)
	}
	id := members.Header.ClusterId
	f.sourceID.Store(id)
	state, err := f.confirmedState(ctx)
	if err != nil {
		return nil, err
	}
	if recorded := cmp.Or(state.Successor, state.Source); recorded != 0 && recorded != id {
		return nil, refusal{fmt.Errorf("this cluster follows cluster %x, and the source is cluster %x: check --from or --context; "+
			"if the source was recovered or restored while follow did not run, save a snapshot of this cluster, "+
			"then follow again with an empty one", recorded, id)}
	}
	f.id = cmp.Or(state.Source, id)
	return state, nil
}

// followSuccessor accepts the cluster that has replaced the source, as by a recovery, a restore or
// a take-over, if it has kept all that this cluster has. Anything less is a refusal, because this
// cluster may have the last copy. After any other failure the source stays the same, and the next
// response brings the follower here again.
func (f *Follower) followSuccessor(ctx context.Context, changed changedSource) error {
	f.sourceID.Store(changed.To)
	err := f.checkContinues(ctx, changed.From)
	if IsRefusal(err) {
		// The cause is only text: a divergence would be recorded against the former source.
		return refusal{fmt.Errorf("%v, and this cluster cannot resume from it: %v", changed, err)}
	}
	if err == nil {
		_, err = f.send(ctx, &admin.ReplayRequest{Successor: changed.To})
	}
	if err != nil {
		f.sourceID.Store(changed.From)
		f.Report("Interrupted, trying again: %v", err)
		_ = backoff.Sleep(ctx, retryDelay) // the caller checks ctx
		return nil
	}
	f.Report("Cluster %x continues the history of cluster %x; following it", changed.To, changed.From)
	return nil
}

// checkContinues compares the keys at this cluster's revision. If the source has compacted that
// revision, as every new history does, its lineage must say that it has kept the former cluster's
// changes up to there. The member then compares what it can when it loads a snapshot, and refuses
// one that lacks a key; see backup.CheckBump.
func (f *Follower) checkContinues(ctx context.Context, former uint64) error {
	if err := f.checkNotBehind(ctx); err != nil {
		return err
	}
	state, err := f.confirmedState(ctx)
	if err != nil {
		return err
	}
	if state.Revision <= 1 {
		return refusal{errors.New("there are no keys to compare: follow again with an empty cluster")}
	}
	if err := f.compareKeys(ctx, state.Revision); !errors.Is(err, errSourceCompacted) {
		return err
	}
	kept, err := f.keptRevision(ctx, former)
	if err != nil || kept >= state.Revision {
		return err
	}
	if kept == 0 {
		return refusal{errSourceCompacted}
	}
	return refusal{fmt.Errorf("it has kept the changes only up to revision %d, and this cluster has the last copy up to %d: "+
		"save a snapshot of this cluster, then follow again with an empty one; "+
		"or stop the source, and take over with cleatctl follow --take-over --force", kept, state.Revision)}
}

// keptRevision returns the revision up to which the source has kept the changes of a former
// cluster, or zero.
func (f *Follower) keptRevision(ctx context.Context, former uint64) (int64, error) {
	lineage, err := admin.NewSourceClient(f.sourceConn()).Lineage(ctx, new(admin.LineageRequest))
	if status.Code(err) == codes.Unimplemented { // etcd
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("ask the source for its lineage: %w", err)
	}
	if lineage.ClusterId != f.sourceID.Load() {
		return 0, errors.New("the source's endpoints belong to more than one cluster")
	}
	for _, kept := range lineage.Histories {
		if kept.ClusterId == former {
			return kept.Revision, nil
		}
	}
	return 0, nil
}

// confirmedState is the state of this cluster after a linearizable read, which needs a quorum.
//
// Only such a state shows a take-over. A member that repairs itself is empty until it has
// caught up, and one that has lost its data directory may be in another cluster; neither follows
// a source. A recovered cluster has another ID too, but still follows.
func (f *Follower) confirmedState(ctx context.Context) (*admin.FollowState, error) {
	read, err := f.readHere(ctx)
	if err != nil {
		return nil, fmt.Errorf("read from this cluster: %w", err)
	}
	state, err := f.calls.State(ctx, &admin.FollowStateRequest{})
	if err != nil {
		return nil, err
	}
	if state.Revision < read.Revision {
		return nil, errors.New("the member on this machine has restarted with an older state")
	}
	before, now := f.hereID.Load(), read.ClusterId
	if before != 0 && before != now && state.Source != f.id {
		return nil, refusal{fmt.Errorf("the member on this machine has left cluster %x, and its cluster %x does not follow the source: "+
			"let it join the second site again, or run the command again to fill its cluster", before, now)}
	}
	f.hereID.Store(now)
	return state, nil
}

// readHere makes a linearizable read in this cluster. One that awaits its source serves no keys, but
// the list of its members.
func (f *Follower) readHere(ctx context.Context) (*pb.ResponseHeader, error) {
	state, err := f.calls.State(ctx, &admin.FollowStateRequest{})
	if err != nil {
		return nil, err
	}
	if state.Loading && state.Source == 0 {
		list, err := pb.NewClusterClient(f.hereConn()).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
		return list.GetHeader(), err
	}
	read, err := f.here.Get(ctx, "\x00", clientv3.WithCountOnly())
	if err != nil {
		return nil, err
	}
	return read.Header, nil
}
