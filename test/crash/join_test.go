// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testcluster"
)

var (
	keys       = flag.Int("keys", 400_000, "number of keys in the cluster when a member joins")
	valueBytes = flag.Int("value", 256, "size of their values in bytes")

	// maxMemory limits the resident memory of both members, in bytes. It does
	// not depend on the amount of data.
	maxMemory = int64(700 << 20)
)

// joinFlags are the flags of both members. Their caches may fill a share of the
// machine's memory, so with more data than maxMemory they get a share of 1 GiB. That is
// above maxMemory, so the garbage collector does not help to keep it.
func joinFlags() []string {
	flags := []string{"--listen-peer=127.0.0.1:0", "--listen-ca=127.0.0.1:0", "--advertise=127.0.0.1", keepLeader()}
	if int64(*keys)*int64(*valueBytes) > maxMemory {
		flags = append(flags, fmt.Sprint("--memory-bytes=", 1<<30))
	}
	return flags
}

// batchKeys is the number of keys in a transaction, the most that etcd allows.
const batchKeys = 128

// TestJoin_SurvivesKillsWhileCatchingUp adds a member that needs a checkpoint
// because the log was compacted, kills it several times while it catches up,
// and keeps writing to the cluster.
func TestJoin_SurvivesKillsWhileCatchingUp(t *testing.T) {
	rng := newRand(t)
	leader, joining := newMember(t, joinFlags()...), newMember(t, append(joinFlags(), "--name=two")...)
	leader.Start(t)
	leaderClient := leader.Client(t)
	defer leaderClient.Close()
	began := time.Now()
	loadKeys(t, leaderClient, *keys)
	loaded := time.Since(began)

	line := strings.Fields(leader.Ctl(t, "invite"))
	began = time.Now()
	joining.StartWaiting(t)
	joining.Ctl(t, append(line[1:], "--no-wait")...)
	stop := keepWriting(t, leaderClient)
	longest := time.Duration(*keys) * 2 * time.Microsecond // about as long as it takes to catch up
	for range 5 {
		<-time.After(time.Duration(rng.Int64N(int64(longest))))
		joining.Kill()
		joining.Start(t)
	}
	joiningClient := joining.Client(t)
	defer joiningClient.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	for {
		r, err := joiningClient.MemberList(ctx)
		if err == nil && len(r.Members) == 2 && !r.Members[0].IsLearner && !r.Members[1].IsLearner {
			break
		}
		select {
		case <-ctx.Done():
			t.Fatalf("the joining member has not caught up: %v, %v", r, err)
		case <-time.After(50 * time.Millisecond):
		}
	}
	caughtUp := time.Since(began)
	written := stop()
	compareHashes(t, leaderClient, joiningClient)
	if !strings.Contains(leader.Log(), `msg="checkpoint delivered"`) {
		t.Error("no checkpoint was delivered, so the test did not cover it")
	}
	for name, m := range map[string]*testcluster.Member{"the leader": leader, "the joining member": joining} {
		if most := peakMemory(t, m); most > maxMemory {
			t.Errorf("%s used %d MiB of memory, want at most %d", name, most>>20, maxMemory>>20)
		}
	}
	t.Logf("%d keys loaded in %v; joined in %v with 5 kills and %d concurrent writes; peak memory %d and %d MiB",
		*keys, loaded.Round(time.Second), caughtUp.Round(time.Millisecond), written, peakMemory(t, leader)>>20, peakMemory(t, joining)>>20)
}

func loadKeys(t testing.TB, c *clientv3.Client, n int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute)
	defer cancel()
	const writers = 4
	errs := make([]error, writers)
	var all sync.WaitGroup
	for w := range writers {
		all.Go(func() {
			for from := w * batchKeys; from < n && errs[w] == nil; from += writers * batchKeys {
				var ops []clientv3.Op
				for i := from; i < min(n, from+batchKeys); i++ {
					v := value{id: uint64(i), size: *valueBytes - 8}
					ops = append(ops, clientv3.OpPut(fmt.Sprintf("fill/%024d", i), string(v.bytes())))
				}
				_, errs[w] = c.Txn(ctx).Then(ops...).Commit()
			}
		})
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// keepWriting puts keys until stop is called, which returns the number of puts.
func keepWriting(t testing.TB, c *clientv3.Client) (stop func() int) {
	ctx, cancel := context.WithCancel(t.Context())
	written := make(chan int, 1)
	go func() {
		n := 0
		defer func() { written <- n }()
		for ctx.Err() == nil {
			short, end := context.WithTimeout(ctx, timeout)
			_, err := c.Put(short, fmt.Sprintf("more/%d", n%1000), "x")
			end()
			if err != nil && ctx.Err() == nil {
				t.Errorf("put %d: %v", n, err)
				return
			}
			n++
		}
	}()
	return func() int { cancel(); return <-written }
}

// compareHashes fails unless two members have the same data.
func compareHashes(t testing.TB, a, b *clientv3.Client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	r, err := b.Get(ctx, "more/0") // linearizable: b has caught up
	if err != nil {
		t.Fatal(err)
	}
	var sums []uint32
	for _, c := range []*clientv3.Client{a, b} {
		h, err := c.HashKV(ctx, c.Endpoints()[0], r.Header.Revision)
		if err != nil {
			t.Fatal(err)
		}
		sums = append(sums, h.Hash)
	}
	if sums[0] != sums[1] {
		t.Errorf("members differ: HashKV %d and %d", sums[0], sums[1])
	}
}
