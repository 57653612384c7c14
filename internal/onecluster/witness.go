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

	sample   sample
	sampling bool     // one is in flight
	written  *witness // the last put that was acknowledged; its creation is unknown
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
	case *pb.PutResponse:
		put, _ := request.(*pb.PutRequest)
		w.notePutLocked(put, header)
	case *pb.DeleteRangeResponse:
		deleted, _ := request.(*pb.DeleteRangeRequest)
		w.noteDeleteLocked(deleted)
	case *pb.TxnResponse:
		txn, _ := request.(*pb.TxnRequest)
		for _, op := range txn.GetSuccess() {
			if r.Succeeded {
				w.notePutLocked(op.GetRequestPut(), header)
				w.noteDeleteLocked(op.GetRequestDeleteRange())
			}
		}
	case *pb.RangeResponse:
		read, _ := request.(*pb.RangeRequest)
		for _, kv := range oldest(r.Kvs) {
			w.addLocked(kv, read.GetKeysOnly())
		}
	}
}

func oldest(kvs []*mvccpb.KeyValue) []*mvccpb.KeyValue {
	byAge := slices.SortedFunc(slices.Values(kvs), func(a, b *mvccpb.KeyValue) int {
		return cmp.Compare(a.CreateRevision, b.CreateRevision)
	})
	return byAge[:min(len(byAge), witnessesPerRead)]
}

func newWitness(kv *mvccpb.KeyValue, keysOnly bool) witness {
	return witness{string(kv.Key), kv.CreateRevision, kv.ModRevision, sha256.Sum256(kv.Value), keysOnly}
}

func (w witness) isVersionOf(other witness) bool {
	return w.key == other.key && w.created == other.created
}

func (w *witnesses) notePutLocked(put *pb.PutRequest, header *pb.ResponseHeader) {
	if put != nil {
		written := newWitness(&mvccpb.KeyValue{Key: put.Key, Value: put.Value, ModRevision: header.GetRevision()}, put.IgnoreValue)
		w.written = &written
	}
}

// noteDeleteLocked forgets the last put if its key is deleted, since its absence proves no loss then.
func (w *witnesses) noteDeleteLocked(deleted *pb.DeleteRangeRequest) {
	if deleted != nil && w.written != nil && w.written.key == string(deleted.Key) {
		w.written = nil
	}
}

func (w *witnesses) addLocked(kv *mvccpb.KeyValue, keysOnly bool) {
	added := newWitness(kv, keysOnly)
	i := slices.IndexFunc(w.keys, added.isVersionOf)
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
// cluster. The other cluster must have a key that the connection has read or sampled, created at
// the same revision; or the last lease that it was granted; or a member that has served it; or
// limit the connection's user as the former one did. If the former cluster was empty, as that
// of a new machine before it joins, nothing is left behind.
func (p *Pin) SharesHistory(ctx context.Context, other grpc.ClientConnInterface) (bool, error) {
	w := &p.seen
	w.mu.Lock()
	keys, lease, members, revision := slices.Clone(w.keys), w.lease, slices.Clone(w.members), w.revision
	sampled := w.sample
	w.mu.Unlock()
	if revision <= 1 {
		return true, nil
	}
	checks := []func() (bool, error){
		func() (bool, error) { return hasMember(ctx, other, members) },
		func() (bool, error) { return hasLease(ctx, other, lease) },
	}
	if sampled.denied {
		checks = append(checks, func() (bool, error) { return deniesSample(ctx, other) })
	}
	// The sample has the earlier version of a key, which more clusters contradict.
	keys = slices.DeleteFunc(keys, func(key witness) bool { return slices.ContainsFunc(sampled.keys, key.isVersionOf) })
	slices.Reverse(keys)
	return anyHolds(append(checks, keyChecks(ctx, other, slices.Concat(sampled.keys, keys))...))
}

// LostNothing is the [Proof] for a command that does not repeat its work. The other cluster must
// share the history, have reached every revision that a unary response has shown, and have made
// the connection's last put at the same revision. readable is a key that the user may read.
func (p *Pin) LostNothing(ctx context.Context, other grpc.ClientConnInterface, readable string) (bool, error) {
	p.seen.mu.Lock()
	revision, written := p.seen.revision, p.seen.written
	p.seen.mu.Unlock()
	related, err := p.SharesHistory(ctx, other)
	if !related {
		return false, err
	}
	now, err := pb.NewKVClient(other).Range(ctx, &pb.RangeRequest{Key: []byte(cmp.Or(readable, "\x00")), CountOnly: true})
	if err != nil || now.Header.GetRevision() < revision {
		return false, err
	}
	if written == nil {
		return true, nil
	}
	kv, err := written.readFrom(ctx, other)
	if kv == nil {
		return false, err
	}
	return kv.ModRevision >= written.modified && !written.contradicts(kv), nil
}

func keyChecks(ctx context.Context, cluster grpc.ClientConnInterface, keys []witness) (checks []func() (bool, error)) {
	for _, key := range keys {
		checks = append(checks, func() (bool, error) { return key.isIn(ctx, cluster) })
	}
	return checks
}

func anyHolds(checks []func() (bool, error)) (bool, error) {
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
	kv, err := w.readFrom(ctx, cluster)
	return kv != nil && kv.CreateRevision == w.created && !w.contradicts(kv), err
}

// readFrom returns the key at the witness's revision, or its present version if the cluster
// lacks that revision. kv is nil if the key does not exist.
func (w witness) readFrom(ctx context.Context, cluster grpc.ClientConnInterface) (kv *mvccpb.KeyValue, err error) {
	calls := pb.NewKVClient(cluster)
	r, err := calls.Range(ctx, &pb.RangeRequest{Key: []byte(w.key), Revision: w.modified})
	if cause := rpctypes.Error(err); errors.Is(cause, rpctypes.ErrCompacted) || errors.Is(cause, rpctypes.ErrFutureRev) {
		r, err = calls.Range(ctx, &pb.RangeRequest{Key: []byte(w.key)})
	}
	if err != nil || len(r.Kvs) == 0 {
		return nil, err
	}
	return r.Kvs[0], nil
}

func (w witness) contradicts(kv *mvccpb.KeyValue) bool {
	return kv.ModRevision == w.modified && !w.keysOnly && sha256.Sum256(kv.Value) != w.value
}
