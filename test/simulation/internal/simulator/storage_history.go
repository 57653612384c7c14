// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const ruleStaysDeleted = "a deleted key stays deleted after an interrupted history compaction"

// The clients compact too often for a history compaction of more than one step, which has
// 512 changes. These keys get a history of three steps.
const (
	historyPrefix, historyEnd    = "simulator/history/", "simulator/history0"
	historyKeys, historyVersions = 120, 12
)

// interruptCompaction ends a member between two steps of a history compaction. A version that
// survives it shows when a later compaction has removed the tombstone of its key.
func interruptCompaction(i *injection) func() {
	m, c := i.machine, i.cluster
	if m.running() == nil || !m.ready {
		return nothing
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery())
	defer cancel()
	kv := pb.NewKVClient(c.probes[m])
	if writeHistory(ctx, kv) != nil {
		return nothing
	}
	time.Sleep(30 * time.Millisecond) // for the flushes of these writes
	i.crashInCompaction()
	c.checkRecovery()
	m.redial(c.probes[m])
	_, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(historyPrefix), RangeEnd: []byte(historyEnd)})
	if err != nil || m.put(ctx) != nil || m.compact(ctx) != nil {
		return nothing
	}
	if r, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte(historyPrefix), RangeEnd: []byte(historyEnd), Limit: 1}); err == nil && len(r.Kvs) > 0 {
		c.failf(ruleStaysDeleted, "%s has %v", m, r.Kvs[0])
	}
	return nothing
}

// writeHistory writes each key several times.
func writeHistory(ctx context.Context, kv pb.KVClient) (err error) {
	r := new(pb.TxnRequest)
	for n := range historyKeys {
		r.Success = append(r.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: fmt.Append(nil, historyPrefix, n)}}})
	}
	for n := 0; n < historyVersions && err == nil; n++ {
		_, err = kv.Txn(ctx, r)
	}
	return err
}

// crashInCompaction compacts all history so slowly that each step is flushed before the next.
func (i *injection) crashInCompaction() {
	m, how := i.machine, pick(i.dice, byKill, byPowerLoss, byStop, byStop)
	defer m.process.Delay(host.Delays{Salt: i.Uint64(), OneIn: 1, Chance: 1, Longest: 300 * time.Millisecond, Packages: []string{module + "kv.(*compactor)"}})()
	syncs := pick(i.dice, 1, 1, 2)
	if how == byPowerLoss { // it loses the last one
		syncs++
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	disarm := m.Disk.BeforeSync(syncs, func(path string) bool { return strings.Contains(path, "MANIFEST") }, func() {
		cancel()
		if how != byStop {
			m.end(how)
		}
	})
	_ = m.compact(ctx) // it should not finish
	disarm()
	m.end(how)
	m.awaitExit()
	m.start()
}
