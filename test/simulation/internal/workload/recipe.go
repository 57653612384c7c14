// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"bytes"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
)

// Members turn these requests into transactions, which the model gets from the log.
// Contenders wait for each other and lose their leases, so their errors say nothing.

// owner returns the oldest contender at a revision, or nil.
func (w *Workload) owner(name []byte, revision int64) *mvccpb.KeyValue {
	prefix := string(name)
	r := &pb.RangeRequest{Key: []byte(prefix + "/"), RangeEnd: []byte(prefix + "0"), SortTarget: pb.RangeRequest_CREATE}
	if kvs := w.read(r, revision).Kvs; len(kvs) > 0 {
		return kvs[0]
	}
	return nil
}

// contender returns a client with a lease, or nil.
func (c *client) contender() (*client, int64) {
	c = c.asRoot()
	l := c.grant(1+sharedLeases+c.Int64N(1<<62), 2+c.Int64N(4))
	if l == nil {
		return nil, 0
	}
	c.timeout = c.upTo(requestTimeout / 2)
	return c, l.ID
}

// checkOwner checks that a lease's key was the oldest at some time during a call.
func (w *Workload) checkOwner(k *call, name, key []byte, lease int64) {
	w.verify(ruleLock, k, func() string {
		return unless(w.since(k.from, func(at int) bool {
			owner := w.owner(name, w.points[at].revision)
			return bytes.Equal(owner.GetKey(), key) && owner.GetLease() == lease
		}), "succeeds with the key %q, which was never the oldest", key)
	})
	w.locked(func() {
		if w.owner(name, w.points[k.from].revision) != nil {
			w.config.Reach(reachLockWait)
		}
	})
}

// checkGone checks that a key did not exist at the revision of a response.
func (w *Workload) checkGone(k *call, key []byte, h *pb.ResponseHeader) {
	w.verify(ruleLock, k, func() string {
		if problem := w.staleLocked(k, h, false); problem != "" {
			return problem
		}
		return unless(w.get(key, h.Revision) == nil, "leaves its key")
	})
}

func (c *client) lock() {
	c, lease := c.contender()
	if c == nil {
		return
	}
	name, held := c.inside([]byte("lock")), new(recipe.LockResponse)
	k := c.newCall(recipe.Lock_Lock_FullMethodName, &recipe.LockRequest{Name: name, Lease: lease})
	if c.invoke(k, held) != nil {
		return
	}
	c.w.checkOwner(k, name, held.Key, lease)
	if !c.sleep(c.upTo(300*time.Millisecond)) || c.chance(10) {
		return
	}
	k, out := c.newCall(recipe.Lock_Unlock_FullMethodName, &recipe.UnlockRequest{Key: held.Key}), new(recipe.UnlockResponse)
	if c.invoke(k, out) == nil {
		c.w.checkGone(k, held.Key, out.Header)
	}
}

func (c *client) election() []byte { return c.inside([]byte("poll")) }

func (c *client) elect() {
	c, lease := c.contender()
	if c == nil {
		return
	}
	if c.chance(30) {
		c.fork().asRoot().spawn((*client).observe)
	}
	w, name, won := c.w, c.election(), new(recipe.CampaignResponse)
	k := c.newCall(recipe.Election_Campaign_FullMethodName, &recipe.CampaignRequest{Name: name, Lease: lease, Value: c.bytes(8)})
	if c.invoke(k, won) != nil {
		return
	}
	w.checkOwner(k, name, won.GetLeader().GetKey(), lease)
	c.sleep(c.upTo(300 * time.Millisecond))
	value, proclaimed := c.bytes(8), new(recipe.ProclaimResponse)
	if k := c.newCall(recipe.Election_Proclaim_FullMethodName, &recipe.ProclaimRequest{Leader: won.Leader, Value: value}); c.invoke(k, proclaimed) == nil {
		w.verify(ruleLock, k, func() string {
			owner := w.owner(name, proclaimed.GetHeader().GetRevision())
			return unless(owner.GetLease() == lease && bytes.Equal(owner.Value, value), "succeeds, but {%s} leads", text(owner))
		})
	}
	reader, leader := c.fork().asRoot(), new(recipe.LeaderResponse)
	reader.timeout = c.timeout
	if k := reader.newCall(recipe.Election_Leader_FullMethodName, &recipe.LeaderRequest{Name: name}); reader.invoke(k, leader) == nil {
		w.verify(ruleFresh, k, func() string { return w.staleLocked(k, leader.Header, false) })
		w.checkLeader(k, name, leader)
	}
	resigned := new(recipe.ResignResponse)
	if k := c.newCall(recipe.Election_Resign_FullMethodName, &recipe.ResignRequest{Leader: won.Leader}); c.invoke(k, resigned) == nil {
		w.checkGone(k, won.Leader.Key, resigned.Header)
	}
}

func (c *client) observe() {
	c.timeout = c.upTo(requestTimeout / 2)
	k := c.newCall(recipe.Election_Observe_FullMethodName, &recipe.LeaderRequest{Name: c.election()})
	_ = receive(c, k, func(r *recipe.LeaderResponse) { c.w.checkLeader(k, c.election(), r) }) // it ends with its deadline
}

// checkLeader checks that a version led at some time during a call.
func (w *Workload) checkLeader(k *call, name []byte, r *recipe.LeaderResponse) {
	w.verify(ruleLock, k, func() string {
		if w.since(k.from, func(at int) bool { return proto.Equal(w.owner(name, w.points[at].revision), r.Kv) }) {
			return ""
		}
		return fmt.Sprintf("gets {%s}, which did not lead", text(r.Kv))
	})
}
