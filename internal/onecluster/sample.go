// SPDX-License-Identifier: Apache-2.0

package onecluster

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// sampledKeys is the number of keys among which a sample looks for the oldest.
const sampledKeys = 1000

// sample is the evidence that does not depend on a command's own keys, which may be none, or
// younger than a backup.
type sample struct {
	cluster  uint64
	revision int64     // of the response that has caused it
	keys     []witness // old keys, in their first version if the cluster still has it
	denied   bool      // the user may not read all keys
}

func listKeys(ctx context.Context, cluster grpc.ClientConnInterface) (r *pb.RangeResponse, denied bool, err error) {
	r, err = pb.NewKVClient(cluster).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, KeysOnly: true, Limit: sampledKeys})
	if errors.Is(rpctypes.Error(err), rpctypes.ErrPermissionDenied) {
		return nil, true, nil
	}
	return r, false, err
}

func takeSample(ctx context.Context, cluster grpc.ClientConnInterface) (keys []witness, denied bool, err error) {
	list, denied, err := listKeys(ctx, cluster)
	if err != nil {
		return nil, false, err
	}
	for _, kv := range oldest(list.GetKvs()) {
		key := newWitness(kv, true)
		first, _, _ := witness{key: key.key, modified: key.created}.readFrom(ctx, cluster) // the name and the creation suffice
		if first != nil {
			key = newWitness(first, false)
		}
		keys = append(keys, key)
	}
	return keys, denied, nil
}

// sampleOnce samples the cluster of a response. Until that has a result, it tries again at
// each new revision.
func (w *witnesses) sampleOnce(ctx context.Context, conn grpc.ClientConnInterface, header *pb.ResponseHeader) {
	next := sample{cluster: header.GetClusterId(), revision: header.GetRevision()}
	w.mu.Lock()
	last := w.sample
	done := last.cluster == next.cluster && (len(last.keys) > 0 || last.denied || last.revision >= next.revision)
	w.mu.Unlock()
	if done || next.cluster == 0 || next.revision <= 1 {
		return
	}
	next.keys, next.denied, _ = takeSample(ctx, otherConn{conn, next.cluster}) // the other witnesses remain
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sample = next
}

// deniesSample is the evidence for a user who may read little or nothing: the cluster accepts
// the user's certificate or password, and has authentication enabled. A new one has not.
func deniesSample(ctx context.Context, cluster grpc.ClientConnInterface) (bool, error) {
	_, denied, err := listKeys(ctx, cluster)
	return denied, err
}

// ShareKeys reports whether one of the oldest keys of a cluster was created in the other
// cluster at the same revision.
func ShareKeys(ctx context.Context, cluster, other grpc.ClientConnInterface) (bool, error) {
	keys, _, err := takeSample(ctx, cluster)
	if err != nil {
		return false, err
	}
	return anyHolds(keyChecks(ctx, other, keys))
}
