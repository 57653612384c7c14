// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// pattern is something that applications do, with one number that sets its size: the load.
type pattern struct {
	name  string // of the subtest
	title string // in the table, with the unit of the load
	// run returns nil if the store has served all of a load. Like etcd's client, it
	// does not retry after a refusal.
	run func(ctx context.Context, tr *trial, load int) error

	// estimates has etcd's last good load for each of comparedLimits, from an earlier run.
	// The search starts there, so a good estimate only saves time.
	estimates  [len(comparedLimits)]int
	enough     int  // etcd gets no larger load without -uncapped, because it would take too long
	most       int  // no store can get a larger load
	sharesData bool // run changes no data, so the next trial can use it again
	mayClose   bool // closing a connection counts as a refusal
}

func patterns(t *testing.T) []pattern {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		t.Fatal(err)
	}
	connections := min(25_000, max(int(files.Cur)/2, int(files.Cur)-2048)-100) // cleat reserves files, and each needs a port
	const response, unlimited = 1900, math.MaxInt32                            // a gRPC message has at most 2 GiB
	return []pattern{{
		name: "large-list", title: "one list of 16 KiB values, in MiB", run: largeList,
		estimates: [...]int{103, 235, 867}, enough: response, most: response, sharesData: true,
	}, {
		name: "concurrent-lists", title: "concurrent lists of 4 MiB", run: concurrentLists,
		estimates: [...]int{52, 89, 400}, enough: 600, most: unlimited, sharesData: true,
	}, {
		name: "clients", title: "clients with a connection and a watcher each", run: watchingClients,
		estimates: [...]int{2800, 6400, 26_000}, enough: 10_000, most: connections, mayClose: true,
	}, {
		name: "watchers", title: "watchers on one connection", run: manyWatchers,
		estimates: [...]int{310_000, 660_000, 2_800_000}, enough: 800_000, most: unlimited,
	}, {
		name: "large-puts", title: "concurrent puts of 1 MiB", run: largePuts,
		estimates: [...]int{100, 200, 600}, enough: 800, most: unlimited,
	}, {
		name: "prefix-delete", title: "a prefix delete that a watcher gets with `prev_kv`, in MiB", run: prefixDelete,
		estimates: [...]int{110, 222, 980}, enough: 500, most: response,
	}, {
		name: "lease-revocation", title: "keys of a lease that is revoked", run: leaseRevocation,
		estimates: [...]int{220_000, 470_000, 2_000_000}, enough: 600_000, most: unlimited,
	}}
}

const secretsPerMiB = 1 << 20 / listValueBytes

// largeList reads all keys of a prefix in one Range, as kube-apiserver does at its start.
func largeList(ctx context.Context, tr *trial, mib int) error {
	if err := tr.storeSecrets(ctx, mib*secretsPerMiB); err != nil {
		return err
	}
	return listSecrets(ctx, tr.dial(), mib*secretsPerMiB)
}

// concurrentLists lists the same keys from many clients at once, as controllers do after an outage.
func concurrentLists(ctx context.Context, tr *trial, lists int) error {
	if err := tr.storeSecrets(ctx, listPageKeys); err != nil {
		return err
	}
	return tr.burst(ctx, lists, func(conn *grpc.ClientConn, _ int) error { return listSecrets(ctx, conn, listPageKeys) })
}

// listSecrets ends its range after the keys, because an earlier trial may have stored more.
func listSecrets(ctx context.Context, conn *grpc.ClientConn, keys int) error {
	r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: secretKey(0), RangeEnd: secretKey(keys)})
	if err == nil && len(r.Kvs) != keys {
		return fmt.Errorf("a list has %d keys, want %d", len(r.Kvs), keys)
	}
	return err
}

// watchingClients connects clients that watch one key, and sends them a change of it.
// It stops connecting after 500 refusals: a refused client holds no memory, so more show nothing new.
func watchingClients(ctx context.Context, tr *trial, clients int) error {
	key, writer := []byte("config"), pb.NewKVClient(tr.dial())
	if _, err := writer.Put(ctx, &pb.PutRequest{Key: key}); err != nil {
		return err
	}
	streams := make([]pb.Watch_WatchClient, clients)
	var refused atomic.Int64
	refusal := each(clients, 16, func(n int) error {
		if refused.Load() >= 500 {
			return nil
		}
		conn := tr.dial()
		stream, err := openWatch(ctx, conn, &pb.WatchCreateRequest{Key: key})
		if err != nil {
			refused.Add(1)
			_ = conn.Close() // or it would reconnect until the trial is over
			return err
		}
		streams[n] = stream
		return nil
	})
	if _, err := writer.Put(ctx, &pb.PutRequest{Key: key, Value: randomBytes(1 << 10)}); err != nil {
		return err
	}
	for _, stream := range streams {
		if stream == nil {
			continue
		}
		if _, err := receiveEvents(stream, 1); err != nil {
			return err
		}
	}
	tr.served = slices.Index(streams, nil)
	return refusal
}

// manyWatchers watches many keys on one stream, as a proxy does, and changes the last one.
// It stops adding watchers at the first refusal.
func manyWatchers(ctx context.Context, tr *trial, watchers int) error {
	conn := tr.dial()
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return err
	}
	const batch = 500
	var created int
	var refusal error
	for created < watchers && refusal == nil {
		requests := make([]*pb.WatchCreateRequest, min(batch, watchers-created))
		for i := range requests {
			requests[i] = &pb.WatchCreateRequest{Key: instanceKey(created + i)}
		}
		refusal = addWatchers(stream, requests...)
		if refusal == nil {
			created += len(requests)
		}
	}
	if created == 0 {
		return refusal
	}
	if _, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: instanceKey(created - 1)}); err != nil {
		return err
	}
	if _, err := receiveEvents(stream, 1); err != nil {
		return err
	}
	tr.served = created
	return refusal
}

// largePuts stores many large values at once, as a rollout of Helm releases does.
func largePuts(ctx context.Context, tr *trial, puts int) error {
	value := randomBytes(largeValueBytes)
	return tr.burst(ctx, puts, func(conn *grpc.ClientConn, n int) error {
		_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, "large/", n), Value: value})
		return err
	})
}

// prefixDelete deletes a tenant's keys, while a cache watches them with their previous values.
func prefixDelete(ctx context.Context, tr *trial, mib int) error {
	keys := mib * secretsPerMiB
	if err := tr.storeSecrets(ctx, keys); err != nil {
		return err
	}
	key, end := prefix("list/")
	stream, err := openWatch(ctx, tr.dial(), &pb.WatchCreateRequest{Key: key, RangeEnd: end, PrevKv: true})
	if err != nil {
		return err
	}
	if _, err := pb.NewKVClient(tr.dial()).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key, RangeEnd: end}); err != nil {
		return err
	}
	previous, err := receiveEvents(stream, keys)
	if err == nil && previous != mib<<20 {
		return fmt.Errorf("the previous values have %d bytes, want %d", previous, mib<<20)
	}
	return err
}

// leaseRevocation revokes the lease of a service registry's small keys. The request may time
// out, which depends on the CPU and not on memory, if the keys are then deleted nevertheless.
func leaseRevocation(ctx context.Context, tr *trial, keys int) error {
	conn := tr.dial()
	lease, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
	if err != nil {
		return err
	}
	err = store(ctx, conn, 0, keys, 128, func(n int) *pb.PutRequest {
		return &pb.PutRequest{Key: instanceKey(n), Value: []byte("up"), Lease: lease.ID}
	})
	if err != nil {
		return err
	}
	if _, err := pb.NewLeaseClient(conn).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease.ID}); err != nil && !isServerTimeout(err) {
		return err
	}
	for {
		r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: instanceKey(0), RangeEnd: instanceKey(keys), CountOnly: true})
		if r.GetCount() > 0 {
			return fmt.Errorf("%d keys have outlived their lease", r.Count)
		}
		if !isServerTimeout(err) {
			return err
		}
	}
}

func secretKey(n int) []byte   { return fmt.Appendf(nil, "list/%07d", n) }
func instanceKey(n int) []byte { return fmt.Appendf(nil, "/services/registry/instance-%08d", n) }

// storeSecrets adds values below list/ until there are at least n. Its transactions are
// small, so that they are not the load at which a store fails.
func (tr *trial) storeSecrets(ctx context.Context, n int) error {
	err := store(ctx, tr.dial(), *tr.secrets, n, 8, func(n int) *pb.PutRequest {
		return &pb.PutRequest{Key: secretKey(n), Value: randomBytes(listValueBytes)}
	})
	if err == nil {
		*tr.secrets = max(*tr.secrets, n)
	}
	return err
}

// store sends the puts with the numbers from first up to end, in transactions.
func store(ctx context.Context, conn *grpc.ClientConn, first, end, perTxn int, put func(n int) *pb.PutRequest) error {
	writers, ctx := errgroup.WithContext(ctx)
	writers.SetLimit(16)
	for from := first; from < end && ctx.Err() == nil; from += perTxn {
		txn := new(pb.TxnRequest)
		for n := from; n < min(from+perTxn, end); n++ {
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put(n)}})
		}
		writers.Go(func() error { _, err := pb.NewKVClient(conn).Txn(ctx, txn); return err })
	}
	if err := writers.Wait(); err != nil {
		return fmt.Errorf("store the keys: %w", err)
	}
	return nil
}

// burst sends n requests at once, over 16 connections that are open already.
func (tr *trial) burst(ctx context.Context, n int, request func(conn *grpc.ClientConn, n int) error) error {
	conns := make([]*grpc.ClientConn, 16)
	for i := range conns {
		conns[i] = tr.dial()
		if err := getOne(ctx, conns[i]); err != nil {
			return err
		}
	}
	return each(n, n, func(i int) error { return request(conns[i%len(conns)], i) })
}

// each makes all n calls even if some fail, and returns one of their errors. It prefers one
// that is no refusal, so that refusals cannot hide it.
func each(n, atOnce int, call func(i int) error) error {
	var (
		calls  errgroup.Group
		mu     sync.Mutex // guards the two below
		failed int
		worst  error
	)
	calls.SetLimit(atOnce)
	for i := range n {
		calls.Go(func() error {
			err := call(i)
			if err == nil {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			failed++
			if worst == nil || status.Code(worst) == codes.ResourceExhausted || isServerTimeout(worst) {
				worst = err
			}
			return err
		})
	}
	if calls.Wait() == nil {
		return nil
	}
	return fmt.Errorf("%d calls failed: %w", failed, worst)
}

// receiveEvents waits for n events, and returns the size of their previous values. A
// cancellation is returned as ResourceExhausted if it has a reason.
func receiveEvents(stream pb.Watch_WatchClient, n int) (previousBytes int, err error) {
	for n > 0 {
		r, err := stream.Recv()
		switch {
		case err != nil:
			return 0, err
		case r.Canceled && r.CancelReason == "":
			return 0, fmt.Errorf("the watcher is canceled without a reason, at compact revision %d", r.CompactRevision)
		case r.Canceled:
			return 0, status.Error(codes.ResourceExhausted, r.CancelReason)
		}
		n -= len(r.Events)
		for _, event := range r.Events {
			previousBytes += len(event.GetPrevKv().GetValue())
		}
	}
	return previousBytes, nil
}
