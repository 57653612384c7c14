// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// session keeps a lease alive on one stream, sometimes until the last moment, and
// then abandons it.
func (c *client) session() {
	l := c.grant(c.newLeaseID(), 2+c.Int64N(5))
	if l == nil {
		return
	}
	_ = c.write(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: c.key(), Value: c.value(), Lease: l.ID}, new(pb.PutResponse))
	ctx, cancel := context.WithCancel(c.context())
	defer cancel()
	var stream pb.Lease_LeaseKeepAliveClient
	ttl := time.Duration(l.TTL) * time.Second
	for n := c.IntN(8); n > 0 && c.sleep(pick(c.Rand, ttl/3, ttl/3, c.upTo(ttl), ttl-5*time.Millisecond+c.upTo(10*time.Millisecond))); n-- {
		watchdog := time.AfterFunc(requestTimeout, cancel)
		stream = c.renewOn(ctx, stream, l.ID)
		if !watchdog.Stop() {
			return
		}
	}
}

// keepLease always has a lease, and renews it on all targets without waiting for them.
func (c *client) keepLease() {
	for w := c.w; c.sleep(c.upTo(600 * time.Millisecond)); {
		var id int64
		w.locked(func() {
			if w.grantAt(w.kept, w.newest()) != nil {
				id = w.kept
			}
		})
		if id != 0 {
			c.fork().asRoot().spawn(func(c *client) { c.renew(id) })
		} else if l := c.fork().grant(c.newLeaseID(), 4+c.Int64N(maxShortTTL-3)); l != nil {
			w.locked(func() { w.kept = l.ID })
		}
	}
}

// shareLease has several clients renew and inspect a lease, from before its grant until
// it is revoked or abandoned. One renews it as soon as any member has it, as if it had
// read the ID there.
func (c *client) shareLease() {
	id, pace := c.newLeaseID(), pick(c.Rand, 2*time.Millisecond, 10*time.Millisecond, 100*time.Millisecond)
	for range 2 + c.IntN(2) {
		f := c.fork()
		if c.chance(50) {
			f.on(c.target, root)
		}
		f.spawn(func(f *client) {
			for n := 1 + f.IntN(4); n > 0 && !f.failed && f.sleep(f.upTo(pace)); n-- {
				pick(f.Rand, f.timeToLive, f.renewOne, f.renewOne)(id)
			}
		})
	}
	c.fork().atGrant(id, (*client).renewOne)
	if c.fork().grant(id, 2) != nil && c.chance(50) && c.sleep(c.upTo(pace)) {
		c.fork().revoke(id)
		c.renew(id)
	}
}

// atGrant makes the client send a request when the model has the next grant of an ID.
func (c *client) atGrant(id int64, request func(*client, int64)) {
	send := func() {
		if c.ctx.Err() == nil {
			c.spawn(func(c *client) { request(c, id) })
		}
	}
	c.w.locked(func() { c.w.onGrant[id] = append(c.w.onGrant[id], send) })
}

// regrant takes an ID through several grants, each with a key and another TTL, while
// other clients inspect and renew it.
func (c *client) regrant() {
	id, pace := c.newLeaseID(), pick(c.Rand, 2*time.Millisecond, 10*time.Millisecond, 30*time.Millisecond)
	for i, n := range c.Perm(4) {
		if ttl := int64(2 + 2*n); c.grant(id, ttl) == nil && (c.failed || c.grant(id, ttl) == nil) {
			return
		}
		c.putWith(c.key(), id)
		for range 3 {
			c.fork().asRoot().spawn(func(f *client) {
				f.sleep(f.upTo(pace))
				pick(f.Rand, f.timeToLive, f.timeToLive, f.timeToLive, f.renewOne)(id)
			})
		}
		c.sleep(c.upTo(pace))
		c.asRoot().spawn(func(f *client) {
			if i < 3 || f.sleep(400*time.Millisecond) { // stalled requests still find the last grant
				f.revoke(id)
			}
		})
		c.sleep(c.upTo(100 * time.Microsecond)) // the next grant may share its entry
	}
}

// abandonLease grants a lease that is meant to expire soon.
func (c *client) abandonLease() { c.grant(0, 2) }

func (c *client) renewOne(id int64) { c.renew(id) }
