// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/daemon/api/recipe"
)

// Two applications live through all disasters of a run, and remember revisions: a watcher with a
// cache, as kube-apiserver has one, and the holder of a lock. Unlike an agent, they do not compare
// cluster IDs. The operator only gives them the addresses of the current cluster.
//
// A return to old disk images is no procedure of cleat, and does repeat revisions. The operator
// restarts both applications then.
const (
	ruleOneMeaning = "no revision has two meanings"
	ruleResumes    = "a watcher that resumes gets every later change, or is canceled as compacted"
	ruleTokens     = "fencing tokens keep rising"

	stateCacheDropped = "a watcher that has seen lost writes is canceled as compacted"
	stateWatcherMoved = "a watcher resumes in another cluster"
	stateTokenLost    = "a lock is taken in a cluster that has lost the last token"
)

// lockName is among the scratch keys, so the operator sometimes deletes the holder's key.
const lockName = scratchPrefix + "lock"

// meaning is the write that a cluster has acknowledged with a revision.
type meaning struct {
	cluster uint64
	key     string
}

// noteMeaning is called for each acknowledged write.
func (w *witness) noteMeaning(h *pb.ResponseHeader, key string) {
	if was, used := w.meanings[h.Revision]; used && was.cluster != h.ClusterId {
		w.run.failf(ruleOneMeaning, "revision %d is %q in cluster %x, and %q in cluster %x",
			h.Revision, was.key, was.cluster, key, h.ClusterId)
	}
	w.meanings[h.Revision] = meaning{h.ClusterId, key}
}

// startApplications is called once. They run until the end.
func (a *aftermath) startApplications() {
	a.informer.hangUp = nothing
	go a.inform(newDice(a.plan.seed, 75))
	go a.contend(newDice(a.plan.seed, 76))
}

// moveApplications is called when another cluster has become the current one. The holder takes
// its lock at once, because a cluster that has begun below the lost tokens soon passes them.
func (a *aftermath) moveApplications() {
	a.informer.hangUp()
	a.lock()
}

// restartApplications makes them forget all revisions.
func (a *aftermath) restartApplications() {
	a.informer.hangUp()
	a.informer.keys, a.holder.token = nil, 0
}

// endpoint returns the connection to a member of the current cluster that runs, or nil.
func (a *aftermath) endpoint(d dice) *grpc.ClientConn {
	up := slices.DeleteFunc(a.members(), func(m *machine) bool {
		return m.running() == nil || !m.ready || m.served.cluster != a.current.id
	})
	if len(up) == 0 {
		return nil
	}
	return a.conn(pick(d, up...))
}

// informer lists the witness's keys once, and then keeps them current by watches.
type informer struct {
	keys     map[string]*mvccpb.KeyValue // nil: it must list them
	revision int64                       // up to which it has all changes
	cluster  uint64                      // that has sent that revision; only the rare states depend on it
	hangUp   context.CancelFunc          // closes its connection
}

// inform runs the informer. A load balancer closes its connections after a while.
func (a *aftermath) inform(d dice) {
	f := &a.informer
	for ; ; time.Sleep(d.duration(10*time.Millisecond, 200*time.Millisecond)) {
		conn := a.endpoint(d)
		if conn == nil {
			continue
		}
		ctx, cancel := context.WithTimeout(context.Background(), d.duration(time.Second, 10*time.Second))
		f.hangUp = cancel
		if f.keys != nil || f.list(ctx, conn) {
			a.resume(ctx, conn)
		}
		cancel()
	}
}

func (f *informer) list(ctx context.Context, conn *grpc.ClientConn) (ok bool) {
	r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(witnessPrefix), RangeEnd: []byte(witnessEnd)})
	if err != nil || ctx.Err() != nil {
		return false
	}
	f.keys, f.revision, f.cluster = map[string]*mvccpb.KeyValue{}, r.Header.Revision, r.Header.ClusterId
	for _, kv := range r.Kvs {
		f.keys[string(kv.Key)] = kv
	}
	return true
}

// resume watches from the informer's revision, until the watch is canceled or its stream breaks.
func (a *aftermath) resume(ctx context.Context, conn *grpc.ClientConn) {
	f := &a.informer
	stream, err := openWatch(ctx, conn, &pb.WatchCreateRequest{
		Key: []byte(witnessPrefix), RangeEnd: []byte(witnessEnd), StartRevision: f.revision + 1,
	})
	if err != nil {
		return
	}
	for {
		r, err := stream.Recv()
		if err != nil || ctx.Err() != nil {
			return
		}
		if r.CompactRevision != 0 {
			if r.Header.ClusterId != f.cluster && f.revision > a.kept {
				a.reach(stateCacheDropped)
			}
			f.keys = nil
		}
		if r.Canceled {
			return
		}
		for _, e := range r.Events {
			if r.Header.ClusterId != f.cluster {
				a.reach(stateWatcherMoved)
			}
			f.keys[string(e.Kv.Key)], f.revision, f.cluster = e.Kv, e.Kv.ModRevision, r.Header.ClusterId
		}
	}
}

// checkInformer requires that the informer gets a new write, and then has the cluster's keys.
func (a *aftermath) checkInformer() {
	f := &a.informer
	var at *machine
	var written *pb.ResponseHeader
	a.request("a write", func(_ context.Context, m *machine) (err error) {
		at = m
		written, err = a.put(m, 0)
		return err
	})
	a.insist(ruleResumes, "the watcher", func(context.Context) error {
		time.Sleep(5 * time.Millisecond) // on the simulated clock
		if f.keys == nil || f.revision < written.Revision {
			return fmt.Errorf("it has revision %d; want %d", f.revision, written.Revision)
		}
		return nil
	})
	cached, got, want := slices.Collect(maps.Values(f.keys)), newHistory(f.cluster), newHistory(a.current.id)
	stored := a.readAll(at).Kvs
	got.learn(cached)
	want.learn(stored)
	a.require(ruleResumes, want.findAll(cached, witnessPrefix, 0, written.Revision), "the watcher's cache")
	a.require(ruleResumes, got.findAll(stored, witnessPrefix, 0, written.Revision), "%s, unlike the cache", at)
}

// holder takes a lock again and again. Its token is the revision that has created its key.
type holder struct {
	lease   int64 // zero: it needs one
	token   int64 // the last one, which the guarded system remembers
	cluster uint64
}

// contend runs the holder. While the operator needs quiet, it keeps what it has.
func (a *aftermath) contend(d dice) {
	for ; ; time.Sleep(d.duration(200*time.Millisecond, 3*time.Second)) {
		if conn := a.endpoint(d); conn != nil && a.hushed == 0 {
			a.writing++
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			_ = a.relock(ctx, conn) // most attempts fail in a disaster
			cancel()
			a.writing--
		}
	}
}

// relock releases the lock, takes it again, and checks the token. The release deletes all keys of
// the lock: a lost write may have released one, whose lease would have to expire otherwise.
func (a *aftermath) relock(ctx context.Context, conn *grpc.ClientConn) error {
	h, kv := &a.holder, pb.NewKVClient(conn)
	if h.lease == 0 {
		r, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 100_000})
		if err != nil {
			return err
		}
		h.lease = r.ID
	}
	before := h.token
	contenders := &pb.DeleteRangeRequest{Key: []byte(lockName + "/"), RangeEnd: []byte(lockName + "0")}
	released, err := kv.DeleteRange(ctx, contenders)
	if err != nil {
		return err
	}
	held, err := recipe.NewLockClient(conn).Lock(ctx, &recipe.LockRequest{Name: []byte(lockName), Lease: h.lease})
	if says(err, "lease not found") {
		h.lease = 0
	}
	if err != nil {
		return err
	}
	r, err := kv.Range(ctx, &pb.RangeRequest{Key: held.Key})
	if err != nil {
		return err
	}
	if len(r.Kvs) == 0 || released.Header.ClusterId != a.current.id || r.Header.ClusterId != a.current.id {
		return errors.New("it has lost the lock, or its cluster")
	}
	token := r.Kvs[0].CreateRevision
	if token <= before {
		a.failf(ruleTokens, "%s gives the token %d, after %d of cluster %x", a.current, token, before, h.cluster)
	}
	if h.cluster != a.current.id && before > a.kept {
		a.reach(stateTokenLost)
	}
	h.token, h.cluster = max(h.token, token), a.current.id
	return nil
}

// lock makes the holder take the lock now. That may overlap with an attempt of its own.
func (a *aftermath) lock() {
	a.request("the lock", func(ctx context.Context, m *machine) error { return a.relock(ctx, a.conn(m)) })
}
