// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/unraced"
)

var soakSteps = flag.Int("soak", 100, "how many steps each workload of the soak test runs; heap growth fails it from 20000 on")

const (
	// minSoakSteps fill the caches within the first quarter of the phases. A shorter
	// run shows only that the workloads work.
	minSoakSteps = 20_000
	soakPhases   = 20
	soakClients  = 32
	// maxSoakGrowth allows for caches and buffers. It does not depend on the steps,
	// so a longer run finds smaller leaks.
	maxSoakGrowth = 2 << 20
)

// soakStep is step n of a workload. It leaves no more data than it found.
type soakStep func(ctx context.Context, m *testMember, n int) error

// Three members and their clients share the heap. Its median over several phases
// leaves out what memtables and logs hold for a while.
func TestSoak_HeapDoesNotGrow(t *testing.T) {
	unraced.Skip(t, "measures memory")
	for name, step := range map[string]soakStep{
		"overwrite": soakOverwrite, "create and delete": soakCreateAndDelete, "leases": soakLeases,
		"watches": soakWatches, "reads": soakReads, "connections": soakConnections,
	} {
		t.Run(name, func(t *testing.T) {
			members := startThreeWith(t, func(o *Options) {
				o.keepLeader()
				o.useSmallCaches()
			})
			members[0].fill(300, 16)
			if *soakSteps < minSoakSteps {
				runSoakPhase(t, members, step, 0, *soakSteps)
				return
			}
			var heap []int64
			for phase := range soakPhases {
				steps := *soakSteps / soakPhases
				runSoakPhase(t, members, step, phase*steps, (phase+1)*steps)
				heap = append(heap, liveHeap())
				if phase+1 == soakPhases/2 || phase+1 == soakPhases {
					writeHeapProfile(t, fmt.Sprintf("phase%d.pprof", phase+1))
				}
			}
			growth := steadyGrowth(heap)
			t.Logf("the heap grew by %d KiB in %d steps; bytes after each phase: %d", growth>>10, *soakSteps/2, heap)
			if growth > maxSoakGrowth {
				t.Errorf("the heap grew by more than %d KiB; -artifacts keeps profiles for go tool pprof -diff_base", maxSoakGrowth>>10)
			}
		})
	}
}

// useSmallCaches makes everything that has a limit reach it early, and has the
// corruption check run.
func (o *Options) useSmallCaches() {
	o.Config.HashInterval = time.Second
	o.faults.kv = func(c *kv.Options) {
		c.MemtableBytes, c.CacheBytes, c.RecordCacheBytes, c.EventCacheBytes = 1<<20, 256<<10, 256<<10, 64<<10
	}
	o.faults.raft = func(c *raft.Config) { c.SnapshotBytes, c.TrailingBytes, c.SegmentBytes = 256<<10, 1<<20, 1<<20 }
}

// runSoakPhase runs some steps at all members, and compacts the history.
func runSoakPhase(t *testing.T, members []*testMember, step soakStep, from, to int) {
	t.Helper()
	group, ctx := errgroup.WithContext(t.Context())
	group.SetLimit(soakClients)
	for n := from; n < to; n++ {
		group.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, testTimeout)
			defer cancel()
			return step(ctx, members[n%len(members)], n)
		})
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
	r, err := members[0].client.Put(t.Context(), "phase", "")
	if err == nil {
		_, err = members[0].client.Compact(t.Context(), r.Header.Revision)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range members {
		if _, err := m.client.Get(t.Context(), "phase"); err != nil { // it has applied the compaction
			t.Fatal(err)
		}
		<-m.member().storage.machine.CompactionDone(r.Header.Revision)
	}
}

// steadyGrowth estimates the growth from the second quarter of the samples to the
// last. A leak shows in both steps between them; a buffer that grows once does not.
func steadyGrowth(heap []int64) int64 {
	var medians []int64
	for quarter := range slices.Chunk(heap, len(heap)/4) {
		medians = append(medians, slices.Sorted(slices.Values(quarter))[len(quarter)/2])
	}
	return 2 * min(medians[2]-medians[1], medians[3]-medians[2])
}

func liveHeap() int64 {
	runtime.GC()
	runtime.GC() // a sync.Pool is empty after two
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func writeHeapProfile(t *testing.T, name string) {
	t.Helper()
	var profile bytes.Buffer
	err := pprof.WriteHeapProfile(&profile)
	if err = errors.Join(err, os.WriteFile(filepath.Join(t.ArtifactDir(), name), profile.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
}

// soakOverwrite writes keys that all stay in the record cache, as heartbeats do.
func soakOverwrite(ctx context.Context, m *testMember, n int) error {
	var puts []clientv3.Op
	for i := range 64 {
		puts = append(puts, clientv3.OpPut(fmt.Sprint("node/", n%16, "/", i), "alive"))
	}
	_, err := m.client.Txn(ctx).Then(puts...).Commit()
	return err
}

func soakCreateAndDelete(ctx context.Context, m *testMember, n int) error {
	prefix := fmt.Sprint("job/", n, "/")
	_, err := m.client.Txn(ctx).Then(clientv3.OpPut(prefix+"small", "v"), clientv3.OpPut(prefix+"large", randomValue(prefix, 300))).Commit()
	if err == nil {
		_, err = m.client.Delete(ctx, prefix, clientv3.WithPrefix())
	}
	return err
}

// soakLeases revokes most leases, and lets the others expire.
func soakLeases(ctx context.Context, m *testMember, n int) error {
	if n%20 == 0 {
		_, err := m.client.Grant(ctx, 1)
		return err
	}
	granted, err := m.client.Grant(ctx, 3600)
	if err != nil {
		return err
	}
	_, put := m.client.Put(ctx, fmt.Sprint("session/", n), "", clientv3.WithLease(granted.ID))
	_, renew := m.client.KeepAliveOnce(ctx, granted.ID)
	_, revoke := m.client.Revoke(ctx, granted.ID)
	return errors.Join(put, renew, revoke)
}

// soakWatches opens a watcher of a new key or range, and cancels it after one
// event. The watchers of a client share a stream.
func soakWatches(ctx context.Context, m *testMember, n int) error {
	options := []clientv3.OpOption{clientv3.WithCreatedNotify()}
	key := fmt.Sprint("watched/", n, "/")
	if n%2 == 0 {
		options = append(options, clientv3.WithPrefix())
	}
	events := m.client.Watch(ctx, key, options...)
	created := <-events
	_, put := m.client.Put(ctx, key, "")
	event := <-events
	_, remove := m.client.Delete(ctx, key)
	return errors.Join(created.Err(), put, event.Err(), remove, ctx.Err())
}

// soakReads reads keys and ranges that nobody has read before.
func soakReads(ctx context.Context, m *testMember, n int) error {
	key := fmt.Sprintf("%08x", uint32(n)*2654435761)
	_, get := m.client.Get(ctx, key)
	_, page := m.client.Get(ctx, key, clientv3.WithFromKey(), clientv3.WithLimit(10))
	_, txn := m.client.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), "=", 0)).Then(clientv3.OpGet(key)).Commit()
	return errors.Join(get, page, txn)
}

// soakConnections closes a connection that has an open watcher.
func soakConnections(ctx context.Context, m *testMember, n int) error {
	conn, err := grpc.NewClient("unix://"+m.d.process.Config().Socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return err
	}
	create := &pb.WatchCreateRequest{Key: fmt.Append(nil, "watched/", n)}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}); err != nil {
		return err
	}
	_, err = stream.Recv()
	return err
}
