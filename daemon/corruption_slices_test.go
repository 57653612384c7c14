// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/unraced"
)

var (
	comparedKeys       = flag.Int("compared-keys", 2000, "how many keys the corruption check compares under compactions")
	comparedValue      = flag.Int("compared-value", 16, "the size of their values in bytes")
	compactionInterval = flag.Duration("compaction-interval", 5*time.Millisecond, "the time between those compactions")
)

// fill writes keys in a scattered order.
func (m *testMember) fill(keys, size int) {
	m.t.Helper()
	const perTxn = 100
	group, ctx := errgroup.WithContext(m.t.Context())
	group.SetLimit(8)
	for from := 0; from < keys; from += perTxn {
		group.Go(func() error {
			var puts []clientv3.Op
			for i := from; i < min(from+perTxn, keys); i++ {
				key := fmt.Sprintf("%08x", uint32(i)*2654435761)
				puts = append(puts, clientv3.OpPut(key, randomValue(key, size)))
			}
			_, err := m.client.Txn(ctx).Then(puts...).Commit()
			return err
		})
	}
	if err := group.Wait(); err != nil {
		m.t.Fatal(err)
	}
}

// compactContinually writes and compacts up to that write until stop, which
// returns the number of compactions.
func (m *testMember) compactContinually(interval time.Duration) (stop func() int) {
	ctx, cancel := context.WithCancel(m.t.Context())
	var running sync.WaitGroup
	compactions := 0
	running.Go(func() {
		for ctx.Err() == nil {
			r, err := m.client.Put(ctx, "k", "v")
			if err == nil {
				_, err = m.client.Compact(ctx, r.Header.Revision)
			}
			if err == nil { // the CORRUPT alarm refuses both
				compactions++
			}
			select {
			case <-time.After(interval):
			case <-ctx.Done():
			}
		}
	})
	return func() int {
		cancel()
		running.Wait()
		return compactions
	}
}

// The second comparison has to reach the last key to find the difference.
func TestCorruptionCheck_FinishesUnderCompactions(t *testing.T) {
	unraced.Skip(t, "hashing pauses for twenty times as long as it runs")
	members := startThreeUnchecked(t)
	leader := members[0]
	leader.fill(*comparedKeys, *comparedValue)
	cost := min(int64(*comparedKeys/10), repair.DefaultSliceCost) // a small store has many slices too
	for _, want := range [][]uint64{nil, {members[1].d.process.Dir.MemberID()}} {
		if want != nil {
			members[1].diverge(leader, "the last key")
		}
		began, hashing := time.Now(), leader.metric("cleat_hash_seconds_total")
		stop := leader.compactContinually(*compactionInterval)
		c := leader.newComparison()
		c.CompareSlices(t.Context(), cost)
		t.Logf("%d keys compared in %v under %d compactions; the leader hashed for %.2f s",
			*comparedKeys, time.Since(began).Round(time.Millisecond), stop(), leader.metric("cleat_hash_seconds_total")-hashing)
		divergent, incomplete := c.Divergent, c.Incomplete
		if alarms := leader.member().storage.machine.Alarms(); incomplete || !slices.Equal(divergent, want) || len(alarms) != len(want) {
			t.Fatalf("incomplete: %v, divergent: %x, alarms: %v; want %x", incomplete, divergent, alarms, want)
		}
	}
}

func TestCorruptionCheck_WaitsForARestartingMember(t *testing.T) {
	members := startThreeUnchecked(t)
	options := members[2].restartOptions()
	if err := members[2].shutdown(); err != nil {
		t.Fatal(err)
	}
	c := members[0].newComparison()
	hashed := make(chan int)
	go func() {
		hashed <- len(c.HashSlice(testContext(t), kv.Slice{Cost: repair.DefaultSliceCost}, testTimeout))
	}()
	startMember(t, options)
	n := <-hashed
	if incomplete := c.Incomplete; n != 3 || incomplete {
		t.Errorf("%d members have hashed the slice; incomplete: %v", n, incomplete)
	}
}

// The successor of a repaired member deletes the old data after a complete comparison, unless an
// alarm was raised.
func TestCorruptionCheck_IsIncompleteIfItsAlarmIsNotCommitted(t *testing.T) {
	members := startThreeUnchecked(t)
	leader := members[0]
	hashes := map[uint64]uint32{}
	for i, m := range members {
		hashes[m.d.process.Dir.MemberID()] = uint32(i / 2) // the third differs
	}
	c := leader.newComparison()
	for _, m := range members[1:] {
		if err := m.shutdown(); err != nil {
			t.Fatal(err)
		}
	}
	c.Confirm(testContext(t), func() map[uint64]uint32 { return hashes })
	c.Finish(testContext(t))
	if c.Included() {
		t.Error("the comparison counts as complete")
	}
}
