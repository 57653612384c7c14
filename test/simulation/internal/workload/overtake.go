// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The methods in this file order a change and the requests that observe it. Independent
// clients rarely do, and the checks accept either outcome of requests that overlap.

// onMember returns a new client of root that no agent delays.
func (c *client) onMember() *client {
	members := slices.DeleteFunc(slices.Clone(c.w.targets), func(t *target) bool { return t.Agent })
	return c.fork().on(pick(c.Rand, members...), root)
}

// overtake makes a change while a request is in flight. It repeats the request at once,
// which must not share the older response, and after that response, which must not have
// stayed in a cache.
func (c *client) overtake(ask, change func(*client)) {
	done := make(chan struct{})
	c.asRoot().spawn(func(f *client) {
		defer close(done)
		ask(f)
	})
	c.sleep(c.upTo(3 * time.Millisecond))
	change(c.onMember())
	select {
	case <-done:
	default:
		c.asRoot().spawn(ask)
		<-done
	}
	ask(c)
}

// coldKey returns a key that no cache has.
func (c *client) coldKey() []byte { return fmt.Append(nil, "w/", c.Uint32()) }

func (c *client) overtakeGet() {
	key, serializable := c.coldKey(), c.chance(70)
	c.asRoot().overtake(
		func(c *client) { _, _ = c.get(&pb.RangeRequest{Key: key, Serializable: serializable}) },
		func(c *client) { c.putWith(key, 0) })
}

// overtakeRenewal grants and may revoke a lease, mostly while an agent renews it.
func (c *client) overtakeRenewal() {
	if i := slices.IndexFunc(c.w.targets, func(t *target) bool { return t.Agent }); i >= 0 && c.chance(70) {
		c = c.fork().on(c.w.targets[i], root)
	}
	c = c.asRoot()
	id, request := c.newLeaseID(), pick(c.Rand, (*client).renewOne, (*client).renewOne, (*client).timeToLive)
	ask := func(c *client) { request(c, id) }
	c.overtake(ask, func(c *client) { c.grant(id, 2) })
	if c.chance(50) {
		c.overtake(ask, func(c *client) { c.revoke(id) })
	}
}

// overtakeInspection replaces a lease by one with the same ID, another TTL and another key.
func (c *client) overtakeInspection() {
	c = c.onMember()
	id := c.newLeaseID()
	grant := func(c *client, ttl int64) {
		if c.grant(id, ttl) != nil {
			c.putWith(c.coldKey(), id)
		}
	}
	grant(c, 3)
	c.overtake(func(c *client) { c.timeToLive(id) }, func(c *client) {
		c.revoke(id)
		grant(c, 2)
	})
}

// overtakeExpiry revokes a lease at the last moment and grants its ID again, so that the
// leader may propose the expiry behind both.
func (c *client) overtakeExpiry() {
	id := c.newLeaseID()
	c = c.onMember()
	if c.grant(id, 2) == nil {
		return
	}
	if c.sleep(c.w.untilExpiry(id) - c.upTo(pick(c.Rand, time.Millisecond, 2*time.Millisecond))) {
		c.asRoot().spawn(func(f *client) { f.revoke(id) })
		c.sleep(c.upTo(100 * time.Microsecond))
		c.grant(id, 3) // the TTL tells which grant a response belongs to
	}
}

// renewLate renews a lease while the leader commits its expiry.
func (c *client) renewLate() {
	id := c.newLeaseID()
	c = c.onMember()
	if c.grant(id, 2) != nil && c.sleep(c.w.untilExpiry(id)-200*time.Microsecond+c.upTo(500*time.Microsecond)) {
		c.renew(id)
	}
}

// inOneEntry sends two writes in order while the leader commits another, so that they
// probably share the next entry. It waits for the second.
func (c *client) inOneEntry(first, second func(*client)) {
	for _, write := range []func(*client){(*client).put, first} {
		c.asRoot().spawn(write)
		c.sleep(20*time.Microsecond + c.upTo(150*time.Microsecond))
	}
	second(c)
}

// untilExpiry returns the time that the first grant of an ID has left at least.
func (w *Workload) untilExpiry(id int64) time.Duration {
	var deadline time.Duration
	w.locked(func() {
		if g := w.grants[id]; len(g) > 0 {
			deadline = g[0].renewed + time.Duration(g[0].ttl)*time.Second
		}
	})
	return deadline - w.config.Now()
}

// replaceLease revokes a lease and grants its ID again at once. As soon as one member has
// the new lease, all are asked about it.
func (c *client) replaceLease() {
	id := c.newLeaseID()
	c = c.onMember()
	if c.grant(id, 6) == nil {
		return
	}
	for _, t := range c.w.targets {
		c.fork().on(t, root).atGrant(id, (*client).timeToLive)
	}
	c.inOneEntry(func(c *client) { c.revoke(id) }, func(c *client) { c.grant(id, 2) })
}

// lendLease has root attach a key to a user's lease, which may cost the user the right to
// use the lease.
func (c *client) lendLease() {
	c = c.onMember()
	c.on(c.target, pick(c.Rand, c.w.usersOf(c.target)...))
	own := c.writableKeys()
	id := c.newLeaseID()
	if c.user == root || len(own) == 0 || c.grant(id, 2) == nil {
		return
	}
	c.putWith(pick(c.Rand, own...), id)
	c.fork().asRoot().putWith(pick(c.Rand, c.key(), []byte("Z"), []byte("Z")), id) // few permissions cover it
	if c.chance(50) {
		c.putWith(pick(c.Rand, own...), id)
	}
	c.revoke(id)
}

func (c *client) writableKeys() [][]byte {
	rules := c.now().rules
	return slices.DeleteFunc(slices.Clone(c.w.profile.keys), func(key []byte) bool {
		return rules.mayWrite(rules.as(c.user), span{key: key}) != nil
	})
}

func (c *client) putWith(key []byte, lease int64) {
	_ = c.write(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: key, Value: c.bytes(12), Lease: lease}, new(pb.PutResponse))
}
