// SPDX-License-Identifier: Apache-2.0

package onecluster

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

const (
	// sampledKeys is the number of keys among which a sample looks for the oldest.
	sampledKeys = 100
	// sampleTimeout limits a sample, and is the pause after one has failed.
	sampleTimeout = time.Minute
	// sampleWait is the longest that a call waits for the sample that it has begun.
	sampleWait = 2 * time.Second
)

// sample is the evidence that does not depend on a command's own keys, which may be none, or
// younger than a backup.
type sample struct {
	cluster  uint64
	revision int64     // of the response that has caused it
	keys     []witness // old keys, in their first version if the cluster still has it
	denied   bool      // the user may not read all keys
	err      error     // the other witnesses remain
	taken    time.Time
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
		first, _ := witness{key: key.key, modified: key.created}.readFrom(ctx, cluster) // the name and the creation suffice
		if first != nil {
			key = newWitness(first, false)
		}
		keys = append(keys, key)
	}
	return keys, denied, nil
}

// sampleOnce samples the cluster of a response. Until that has a result, it tries again at
// new revisions. On a slow link a sample takes longer than the call may, so it runs by itself,
// until sampleTimeout or until the connection is closed, and the call waits only briefly.
func (w *witnesses) sampleOnce(ctx context.Context, conn grpc.ClientConnInterface, header *pb.ResponseHeader) {
	next := sample{cluster: header.GetClusterId(), revision: header.GetRevision()}
	if !w.beginSample(next) {
		return
	}
	sampling, done := context.WithTimeout(context.WithoutCancel(ctx), sampleTimeout)
	go func() {
		defer done()
		next.keys, next.denied, next.err = takeSample(sampling, otherConn{conn, next.cluster})
		next.taken = time.Now()
		w.mu.Lock()
		defer w.mu.Unlock()
		w.sample, w.sampling = next, false
	}()
	patience := sampleWait
	if deadline, limited := ctx.Deadline(); limited {
		patience = min(patience, time.Until(deadline)/4)
	}
	select {
	case <-sampling.Done():
	case <-ctx.Done():
	case <-time.After(patience):
	}
}

// beginSample reports whether the caller must take that sample.
func (w *witnesses) beginSample(next sample) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	last := w.sample
	hasResult := len(last.keys) > 0 || last.denied
	tooEarly := last.revision >= next.revision || last.err != nil && time.Since(last.taken) < sampleTimeout
	if w.sampling || next.cluster == 0 || next.revision <= 1 || last.cluster == next.cluster && (hasResult || tooEarly) {
		return false
	}
	w.sampling = true
	return true
}

// deniesSample is the evidence for a user who may read little or nothing: the cluster accepts
// the user's certificate or password, and has authentication enabled. A new one has not.
func deniesSample(ctx context.Context, cluster grpc.ClientConnInterface) (bool, error) {
	_, denied, err := listKeys(ctx, cluster)
	return denied, err
}
