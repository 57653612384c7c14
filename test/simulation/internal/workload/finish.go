// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// finishTimeout is how long each step of Finish may take.
const finishTimeout = 90 * time.Second

// Finish stops the clients of a cluster that is healthy. It checks that abandoned leases
// expire, that all watchers drain, and that every target has the model's state. Then it
// closes the connections.
func (w *Workload) Finish(ctx context.Context) {
	defer w.close()
	w.stopTraffic()
	c := (&client{w: w, ctx: ctx, Rand: rand.New(rand.NewPCG(w.config.Seed, 0xc120)), keys: w.profile.keys}).fork()
	if w.profile.freezes {
		c.asRoot().freeze()
	}
	c.eventually(func() string {
		c := c.fork().asRoot()
		err := c.setAlarm(pb.AlarmRequest_DEACTIVATE)
		if err == nil { // checks in doubt wait for a write
			err = c.write(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: []byte("end"), Value: c.bytes(16)}, new(pb.PutResponse))
		}
		return unless(err == nil, "the last write fails: %v", err)
	})
	if w.profile.evicts && w.config.RecordCache <= maxEvicted {
		c.onMember().readEvicted()
	}
	last := c.now().revision
	c.eventually(w.unexpired)
	final := c.now().revision
	c.eventually(func() string { return w.undrained(final) })
	c.eventually(func() string { return w.uncompacted(last) })
	for _, t := range w.targets {
		c.eventually(func() string {
			err := c.fork().on(t, root).compareState()
			return unless(err == nil, "%s: %v", t.Name, err)
		})
	}
	if !w.config.Tight {
		for range 4 {
			c.fork().grant(c.newLeaseID(), 400)
		}
		c.eventually(func() string {
			c := c.fork().asRoot()
			c.snapshot()
			return unless(!c.failed, "%s sends no snapshot", c.target.Name)
		})
	}
}

// eventually fails if a problem lasts.
func (c *client) eventually(check func() string) {
	w := c.w
	for end := w.config.Now() + finishTimeout; ; {
		var violated bool
		w.locked(func() { violated = w.violated })
		if violated {
			return
		}
		problem := check()
		if problem == "" {
			return
		}
		if w.config.Now() > end || !c.sleep(250*time.Millisecond) {
			w.locked(func() { w.failf(ruleFinish, "%s", problem) })
		}
	}
}

func (w *Workload) unexpired() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, g := range w.leases {
		if g.ttl <= maxShortTTL {
			return fmt.Sprintf("lease %x with TTL %d does not expire", g.id, g.ttl)
		}
	}
	return ""
}

// uncompacted waits for an automatic compaction that covers a revision.
func (w *Workload) uncompacted(revision int64) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return unless(w.config.Retention == 0 || w.now().compacted >= revision, "revision %d outlasts the retention of %v", revision, w.config.Retention)
}

func (w *Workload) undrained(final int64) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.streams {
		if s == nil {
			return "a watch stream does not stay open"
		}
		if problem := s.undrainedLocked(final); problem != "" {
			return fmt.Sprint(s, " ", problem)
		}
	}
	return ""
}

// compareState reads all that a target has. The requests check their responses.
func (c *client) compareState() error {
	if _, err := c.get(&pb.RangeRequest{Key: allKeys.key, RangeEnd: allKeys.end}); err != nil {
		return err
	}
	if err := c.hash(0); err != nil {
		return err
	}
	for _, r := range ruleQueries() {
		if err := c.query(r); err != nil && !isVerdict(err) {
			return err
		}
	}
	// The response to a write takes another way than that to a read.
	writing := txnOf(append(c.w.repeatedReads(), deleteOp(&pb.DeleteRangeRequest{Key: append([]byte("none"), c.bytes(16)...)}))...)
	if err := c.write(pb.KV_Txn_FullMethodName, writing, new(pb.TxnResponse)); err != nil {
		return err
	}
	got, err := c.listLeases()
	var want []int64
	c.w.locked(func() {
		for _, g := range c.w.leases {
			want = append(want, g.id)
		}
	})
	slices.Sort(want)
	if err == nil && !slices.Equal(got, want) {
		return fmt.Errorf("it has the leases %x; want %x", got, want)
	}
	for _, id := range got[:min(len(got), 10)] {
		c.timeToLive(id)
	}
	return err
}

// maxRepeatedBytes is below the 16 MiB that a connection gets at an agent with the least memory.
const maxRepeatedBytes = 8 << 20

// repeatedReads returns operations with a large response that every target must deliver.
func (w *Workload) repeatedReads() []*pb.RequestOp {
	const limit, repeats = 20, 20
	w.mu.Lock()
	defer w.mu.Unlock()
	keys := span{[]byte("a"), allKeys.end}
	found := w.list(keys, w.revision())
	bytes := proto.Size(&pb.RangeResponse{Kvs: found[:min(len(found), limit)]})
	read := rangeOp(&pb.RangeRequest{Key: keys.key, RangeEnd: keys.end, Limit: limit})
	return slices.Repeat([]*pb.RequestOp{read}, min(repeats, maxRepeatedBytes/max(bytes, 1)))
}

func (w *Workload) close() {
	w.stop()
	w.locked(w.advanced.Broadcast)
	w.clients.Wait()
	w.watching.Wait()
	for _, t := range w.tenants {
		_ = t.tenant.Close() // it fails only if it is closed
	}
	for _, t := range w.targets {
		for _, name := range w.usersOf(t) {
			_ = t.conns[name].Close() // it fails only if it is closed
		}
	}
}
