// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	fleet        = "/fleet/"
	scratch      = "/scratch/" // for keys that an operation deletes
	zones        = 23
	changedEvery = 7
	pageKeys     = 11
)

func fleetKey(i int) string {
	return fmt.Sprintf("%szone-%02d/rack-%d/host-%d", fleet, i%zones, i/zones%10, i)
}

func (t *target) anyKey() string { return fleetKey(rand.IntN(t.size)) }

// putAll puts n keys in transactions, in a scattered order.
func (t *target) putAll(ctx context.Context, n, bytes int, name func(int) string, options ...clientv3.OpOption) error {
	const stride = 7919 // a prime, so that its multiples reach every key
	perTxn := min(putsPerTxn, 500_000/bytes)
	return forEach(oneIn(perTxn)(n), func(txn int) error {
		var puts []clientv3.Op
		for i := txn * perTxn; i < min((txn+1)*perTxn, n); i++ {
			puts = append(puts, clientv3.OpPut(name(i*stride%n), valueOf(bytes), options...))
		}
		_, err := t.kv.Txn(ctx).Then(puts...).Commit()
		return err
	})
}

func loadFleet(bytes int) step {
	return steps(func(ctx context.Context, t *target) error { return t.putAll(ctx, t.size, bytes, fleetKey) }, changeFleet(bytes))
}

func changeFleet(bytes int) step {
	return steps(markOld, func(ctx context.Context, t *target) error {
		return t.putAll(ctx, changed(t.size), bytes, func(i int) string { return fleetKey(i * changedEvery) })
	})
}

// markOld makes the current revision the old one.
func markOld(ctx context.Context, t *target) error {
	r, err := t.kv.Get(ctx, "ready")
	if err == nil {
		t.old = r.Header.Revision
	}
	return err
}

// A moment relates a read to the old revision.
type moment func(old int64) clientv3.OpOption

func now(int64) clientv3.OpOption       { return clientv3.WithRev(0) }
func then(old int64) clientv3.OpOption  { return clientv3.WithRev(old) }
func since(old int64) clientv3.OpOption { return clientv3.WithMinModRev(old + 1) }

// get returns the protocol's message, whose getters also work after an error.
func (t *target) get(ctx context.Context, key string, options ...clientv3.OpOption) (*pb.RangeResponse, error) {
	r, err := t.kv.Get(ctx, key, options...)
	return (*pb.RangeResponse)(r), err
}

func getOne(bytes int, at moment, options ...clientv3.OpOption) step {
	return func(ctx context.Context, t *target) error {
		r, err := t.get(ctx, t.anyKey(), append(options, at(t.old))...)
		if err := expect(err, "keys", len(r.GetKvs()), 1); err != nil {
			return err
		}
		return expect(nil, "bytes", len(r.Kvs[0].Value), bytes)
	}
}

// fleetBounds returns new bounds around all keys of the fleet, so that no cache has the count or the response.
func fleetBounds() (from string, end clientv3.OpOption) {
	return fmt.Sprint(fleet, rand.Uint64()), clientv3.WithRange(fmt.Sprint(clientv3.GetPrefixRangeEnd(fleet), rand.Uint64()))
}

func list(want amount, at moment, options ...clientv3.OpOption) step {
	return func(ctx context.Context, t *target) error {
		from, end := fleetBounds()
		r, err := t.get(ctx, from, append(options, at(t.old), end)...)
		return expect(expect(err, "keys", len(r.GetKvs()), want(t.size)), "as the count", r.GetCount(), t.size)
	}
}

// listInPages has a fixed number of pages, because each response counts all remaining keys.
func listInPages(ctx context.Context, t *target) error {
	from, end := fleetBounds()
	for keys := 0; ; {
		r, err := t.get(ctx, from, end, clientv3.WithLimit(int64(oneIn(9)(t.size))), then(t.old))
		keys += len(r.GetKvs())
		if !r.GetMore() || len(r.Kvs) == 0 {
			return expect(err, "keys", keys, t.size)
		}
		from = string(r.Kvs[len(r.Kvs)-1].Key) + "\x00"
	}
}

// drain returns the sum of a figure over all messages of a stream.
func drain[T any](receive func() (*T, error), figure func(*T) int) (total int, err error) {
	for {
		message, err := receive()
		if errors.Is(err, io.EOF) {
			return total, nil
		}
		if err != nil {
			return total, err
		}
		total += figure(message)
	}
}

func listAsStream(ctx context.Context, t *target) error {
	stream, err := pb.NewKVClient(t.conn).RangeStream(ctx, &pb.RangeRequest{Key: []byte(fleet), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(fleet))})
	if err != nil {
		return err
	}
	keys, err := drain(stream.Recv, func(r *pb.RangeStreamResponse) int { return len(r.GetRangeResponse().GetKvs()) })
	return expect(err, "keys", keys, t.size)
}

func putOne(bytes int, previous bool) step {
	return func(ctx context.Context, t *target) error {
		r, err := pb.NewKVClient(t.conn).Put(ctx, &pb.PutRequest{Key: []byte(t.anyKey()), Value: []byte(valueOf(bytes)), PrevKv: previous})
		return confirm(err, "the put has a new revision, and prev_kv as requested", r.GetHeader().GetRevision() > t.old && previous == (r.GetPrevKv() != nil))
	}
}

// commit runs a transaction whose compare must succeed.
func (t *target) commit(ctx context.Context, compare clientv3.Cmp, operations ...clientv3.Op) error {
	r, err := t.kv.Txn(ctx).If(compare).Then(operations...).Commit()
	return confirm(err, "the txn has succeeded", err == nil && r.Succeeded && len(r.Responses) == len(operations))
}

func exists(key string) clientv3.Cmp { return clientv3.Compare(clientv3.ModRevision(key), ">", 0) }

func compareRange(ctx context.Context, t *target) error {
	return t.commit(ctx, exists(fleet).WithPrefix(), clientv3.OpGet(t.anyKey(), countOnly))
}

func compareAndPut(ctx context.Context, t *target) error {
	key := t.anyKey()
	return t.commit(ctx, exists(key), clientv3.OpPut(key, value()))
}

func nestedTxn(ctx context.Context, t *target) error {
	var inner []clientv3.Op
	for i, first := 0, rand.IntN(t.size); i < 21; i++ {
		key := fleetKey((first + i) % t.size)
		inner = append(inner, clientv3.OpTxn([]clientv3.Cmp{exists(key)}, []clientv3.Op{clientv3.OpPut(key, value())}, []clientv3.Op{clientv3.OpGet(key)}))
	}
	return t.commit(ctx, exists(t.anyKey()), inner...)
}

func putAndDelete(ctx context.Context, t *target) error {
	key := t.anyKey() + "/lock"
	if _, err := t.kv.Put(ctx, key, value()); err != nil {
		return err
	}
	return t.delete(ctx, 1, key, clientv3.WithPrevKV())
}

func (t *target) delete(ctx context.Context, want int, key string, options ...clientv3.OpOption) error {
	r, err := t.kv.Delete(ctx, key, options...)
	return expect(err, "deleted keys", (*pb.DeleteRangeResponse)(r).GetDeleted(), want)
}

// scratchPrefix is new for each load, so that no operation meets the deleted keys of earlier ones.
func (t *target) scratchPrefix() string { return fmt.Sprintf("%s%d/", scratch, t.prefixes) }

func loadScratch(n amount, bytes int, lease clientv3.LeaseID) step {
	return func(ctx context.Context, t *target) error {
		t.prefixes++
		return t.putAll(ctx, n(t.size), bytes, func(i int) string { return fmt.Sprint(t.scratchPrefix(), i) }, clientv3.WithLease(lease))
	}
}

func deleteScratch(ctx context.Context, t *target) error {
	return t.delete(ctx, changed(t.size), t.scratchPrefix(), clientv3.WithPrefix())
}

func compactToOld(ctx context.Context, t *target) error {
	if _, err := t.kv.Compact(ctx, t.old, clientv3.WithCompactPhysical()); err != nil {
		return err
	}
	_, err := t.kv.Get(ctx, fleetKey(0), then(t.old-1))
	return confirm(nil, "the earlier revisions are compacted", err != nil)
}

func hashKV(ctx context.Context, t *target) error {
	r, err := pb.NewMaintenanceClient(t.conn).HashKV(ctx, &pb.HashKVRequest{})
	return confirm(err, "the response has a hash of the last revision", r.GetHash() != 0 && r.GetHashRevision() > t.old)
}

func memberStatus(ctx context.Context, t *target) error {
	r, err := pb.NewMaintenanceClient(t.conn).Status(ctx, &pb.StatusRequest{})
	return confirm(err, "the member has a leader", r.GetLeader() != 0)
}

func memberList(ctx context.Context, t *target) error {
	r, err := pb.NewClusterClient(t.conn).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	return expect(err, "members", len(r.GetMembers()), 1)
}

func snapshot(ctx context.Context, t *target) error {
	stream, err := pb.NewMaintenanceClient(t.conn).Snapshot(ctx, &pb.SnapshotRequest{})
	if err != nil {
		return err
	}
	bytes, err := drain(stream.Recv, func(r *pb.SnapshotResponse) int { return len(r.Blob) })
	return confirm(err, "the snapshot is as large as the values", bytes > t.size*valueBytes)
}
