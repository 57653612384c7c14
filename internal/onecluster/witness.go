// SPDX-License-Identifier: Apache-2.0

package onecluster

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/internal/rpcerror"
)

const (
	maxWitnesses = 64
	// witnessesPerRead are taken from one response. They are its oldest keys, which a backup
	// is most likely to have.
	witnessesPerRead = 4
)

// witnesses are what a connection has seen of its cluster. A cluster does not tell which one it
// was restored or recovered from, or has taken over from, and etcd could not. But it has that
// cluster's keys with their revisions, and its leases, and a new cluster has neither.
type witnesses struct {
	mu       sync.Mutex
	keys     []witness // the one that was read last comes last
	lease    int64     // the last one that was granted
	members  []uint64
	revision int64 // the highest
}

// witness is the first version of a key that was read since the key was created.
type witness struct {
	key               string
	created, modified int64
	value             [sha256.Size]byte
	keysOnly          bool // the value is unknown
}

func (w *witnesses) note(request, response any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	header := headerOf(response)
	w.revision = max(w.revision, header.GetRevision())
	if id := header.GetMemberId(); id != 0 && !slices.Contains(w.members, id) {
		w.members = append(w.members, id)
	}
	switch r := response.(type) {
	case *pb.LeaseGrantResponse:
		w.lease = r.ID
	case *pb.RangeResponse:
		read, _ := request.(*pb.RangeRequest)
		byAge := slices.SortedFunc(slices.Values(r.Kvs), func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
		for _, kv := range byAge[:min(len(byAge), witnessesPerRead)] {
			w.addLocked(kv, read.GetKeysOnly())
		}
	}
}

func (w *witnesses) addLocked(kv *mvccpb.KeyValue, keysOnly bool) {
	added := witness{string(kv.Key), kv.CreateRevision, kv.ModRevision, sha256.Sum256(kv.Value), keysOnly}
	i := slices.IndexFunc(w.keys, func(old witness) bool { return old.key == added.key && old.created == added.created })
	if i >= 0 {
		added = w.keys[i]
		w.keys = slices.Delete(w.keys, i, i+1)
	}
	if len(w.keys) == maxWitnesses {
		w.keys = slices.Delete(w.keys, 0, 1)
	}
	w.keys = append(w.keys, added)
}

// SharesHistory is the [Proof] for a command that keeps no revision across a change of the
// cluster. The other cluster must have a key that the connection has read, created at the same
// revision; or the last lease that it was granted; or a member that has served it. If the
// former cluster was empty, as that of a new machine before it joins, nothing is left behind.
func (p *Pin) SharesHistory(ctx context.Context, other grpc.ClientConnInterface) (bool, error) {
	w := &p.seen
	w.mu.Lock()
	keys, lease, members, revision := slices.Clone(w.keys), w.lease, slices.Clone(w.members), w.revision
	w.mu.Unlock()
	if revision <= 1 {
		return true, nil
	}
	checks := []func() (bool, error){
		func() (bool, error) { return hasMember(ctx, other, members) },
		func() (bool, error) { return hasLease(ctx, other, lease) },
	}
	for _, key := range slices.Backward(keys) {
		checks = append(checks, func() (bool, error) { return key.isIn(ctx, other) })
	}
	for _, check := range checks {
		found, err := check()
		if found || rpcerror.Unserved(err) || errors.As(err, new(ChangedError)) {
			return found, err
		}
		// Any other error, such as a missing permission, only means that this witness proves nothing.
	}
	return false, nil
}

func hasMember(ctx context.Context, cluster grpc.ClientConnInterface, ids []uint64) (bool, error) {
	list, err := pb.NewClusterClient(cluster).MemberList(ctx, &pb.MemberListRequest{})
	return slices.ContainsFunc(list.GetMembers(), func(m *pb.Member) bool { return slices.Contains(ids, m.ID) }), err
}

func hasLease(ctx context.Context, cluster grpc.ClientConnInterface, id int64) (bool, error) {
	if id == 0 {
		return false, nil
	}
	lease, err := pb.NewLeaseClient(cluster).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id})
	return lease.GetGrantedTTL() > 0, err
}

// isIn accepts an earlier or a later version of the key if the cluster lacks this one: a backup
// may be older, and a restore may have compacted it.
func (w witness) isIn(ctx context.Context, cluster grpc.ClientConnInterface) (bool, error) {
	calls := pb.NewKVClient(cluster)
	r, err := calls.Range(ctx, &pb.RangeRequest{Key: []byte(w.key), Revision: w.modified})
	if cause := rpctypes.Error(err); errors.Is(cause, rpctypes.ErrCompacted) || errors.Is(cause, rpctypes.ErrFutureRev) {
		r, err = calls.Range(ctx, &pb.RangeRequest{Key: []byte(w.key)})
	}
	if err != nil || len(r.Kvs) == 0 {
		return false, err
	}
	kv := r.Kvs[0]
	contradicts := kv.ModRevision == w.modified && !w.keysOnly && sha256.Sum256(kv.Value) != w.value
	return kv.CreateRevision == w.created && !contradicts, nil
}
