// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	// sharedLeases is the number of IDs that clients grant again and again.
	sharedLeases = 4
	// maxShortTTL is the longest TTL that is meant to expire during a run.
	maxShortTTL = 12
	// maxLateness is how many seconds a working leader may take to expire a lease.
	maxLateness = 15
	// maxRenewalDelay is after how many seconds a renewal can no longer arrive.
	maxRenewalDelay = 60
	// maxLeaderCheck is too short for a member to lose its leader and find it again.
	maxLeaderCheck = 20 * time.Millisecond
)

// lease returns the ID of a lease that may or may not exist.
func (c *client) lease() int64 {
	if id := c.liveLease(); id != 0 && c.chance(75) {
		return id
	}
	return 1 + c.Int64N(sharedLeases)
}

// watchedLease is like lease, but often returns that of keepLease.
func (c *client) watchedLease() (id int64) {
	c.w.locked(func() { id = c.w.kept })
	if id == 0 || c.chance(50) {
		return c.lease()
	}
	return id
}

// liveLease returns a recent lease, or 0.
func (c *client) liveLease() (id int64) {
	if c.prefix != "" {
		return c.own
	}
	c.w.locked(func() {
		if n := len(c.w.leases); n > 0 {
			id = c.w.leases[n-1-c.IntN(min(n, pick(c.Rand, 2, 20)))].id
		}
	})
	return id
}

// grant returns the granted lease, or nil.
func (c *client) grant(id, ttl int64) *pb.LeaseGrantResponse {
	r, out := &pb.LeaseGrantRequest{ID: id, TTL: ttl}, new(pb.LeaseGrantResponse)
	if c.write(pb.Lease_LeaseGrant_FullMethodName, r, out) != nil {
		return nil
	}
	if out.ID == 0 || id != 0 && out.ID != id || out.TTL < max(ttl, 1) {
		c.w.locked(func() { c.w.failf(ruleLease, "{%s} is granted as {%s}", text(r), text(out)) })
	}
	return out
}

func (c *client) newLeaseID() int64 {
	return (sharedLeases + 1 + c.Int64N(1<<62)) * pick[int64](c.Rand, 1, 1, -1)
}

func (c *client) grantLease() {
	id, ttl := pick(c.Rand, 0, c.newLeaseID(), 1+c.Int64N(sharedLeases), 1+c.Int64N(sharedLeases)), c.Int64N(pick[int64](c.Rand, 3, maxShortTTL+1))
	if c.chance(4) {
		id, ttl = c.newLeaseID(), pick[int64](c.Rand, 400, maxTTL, maxTTL+1)
	}
	if l := c.grant(id, ttl); l != nil && c.chance(60) {
		_ = c.write(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: c.key(), Value: c.value(), Lease: l.ID}, new(pb.PutResponse))
	}
}

func (c *client) revoke(id int64) {
	_ = c.write(pb.Lease_LeaseRevoke_FullMethodName, &pb.LeaseRevokeRequest{ID: id}, new(pb.LeaseRevokeResponse))
}

func (c *client) revokeLease() {
	id := c.lease()
	c.revoke(id)
	if c.chance(30) {
		c.renew(id)
	}
}

func (c *client) renewLeases() {
	ids := []int64{c.lease()}
	for c.chance(40) {
		ids = append(ids, c.lease())
	}
	c.renew(ids...)
}

func (c *client) renew(ids ...int64) {
	ctx, cancel := c.deadline()
	defer cancel()
	c.renewOn(ctx, nil, ids...)
}

// renewOn sends all renewals before it reads a response. It opens a stream if it gets
// none, and returns nil if that has failed.
func (c *client) renewOn(ctx context.Context, stream pb.Lease_LeaseKeepAliveClient, ids ...int64) pb.Lease_LeaseKeepAliveClient {
	w := c.w
	var calls []*call
	for _, id := range ids {
		k := c.newCall(pb.Lease_LeaseKeepAlive_FullMethodName, &pb.LeaseKeepAliveRequest{ID: id})
		k.mayFail = k.mayFail || stream != nil // it may have broken long ago
		calls = append(calls, k)
		defer w.track(k)()
		w.locked(func() { w.renewals[id] = w.config.Now() })
	}
	var err error
	if stream == nil {
		stream, err = pb.NewLeaseClient(c.conn).LeaseKeepAlive(ctx)
		if err != nil {
			_ = c.noteError(calls[0], err)
			return nil
		}
	}
	for _, k := range calls {
		_ = stream.SendMsg(k.request) // Recv returns the reason
	}
	for i, k := range calls {
		refusal := func(at int) error { return w.begin(at).mayEnd(w.points[at].rules.as(k.user), ids[i]) }
		out, err := stream.Recv()
		if c.noteError(k, err) != nil {
			c.checkVerdict(k, err, 0, refusal)
			return nil
		}
		now := w.config.Now()
		w.verify(ruleLease, k, func() string { return w.checkRenewalLocked(k, ids[i], out, now) })
		w.verify(rulePermission, k, func() string {
			return unless(w.since(w.pointOf(out.GetHeader().GetRevision()), func(at int) bool { return refusal(at) == nil }), "succeeds")
		})
		c.checkConfirmed(k, out.Header)
	}
	return stream
}

// livesSince returns the grants of an ID that exist at some point from first on.
func (w *Workload) livesSince(id int64, first int) []*grant {
	return slices.DeleteFunc(slices.Clone(w.grants[id]), func(g *grant) bool { return g.last < first })
}

func (w *Workload) goneSince(id int64, first int) bool {
	return w.since(first, func(at int) bool { return w.grantAt(id, at) == nil })
}

// early reports whether a lease has expired before its TTL, counted from a time.
func (w *Workload) early(g *grant, from time.Duration) bool {
	return g.expired != 0 && g.expired-from < w.fastest(time.Duration(g.ttl)*time.Second)
}

// The leader serves renewals, and may apply a command later than a follower. So only
// acknowledged writes are certain to precede one that succeeds.
func (w *Workload) checkRenewalLocked(k *call, id int64, got *pb.LeaseKeepAliveResponse, now time.Duration) string {
	if got.ID != id {
		return fmt.Sprintf("gets the response for lease %x", got.ID)
	}
	lives := w.livesSince(id, k.acked)
	if got.TTL == 0 {
		if all := w.grants[id]; len(all) > 0 && all[len(all)-1].expired != 0 {
			w.config.Reach(reachLateRenewal)
		}
		return unless(w.goneSince(id, k.from), "finds no lease, but it exists")
	}
	if !slices.ContainsFunc(lives, func(g *grant) bool { return g.ttl == got.TTL && !w.early(g, k.sent) }) {
		return fmt.Sprintf("renews for %d seconds, but no such lease has lasted that long", got.TTL)
	}
	if len(lives) > 1 {
		return ""
	}
	g := lives[0]
	if g.last > w.newest() && g.remaining > 0 && w.fastest(time.Duration(g.ttl-g.remaining)*time.Second) > now-k.sent {
		return fmt.Sprintf("succeeds, but the next leader would start with %d of %d seconds", g.remaining, g.ttl)
	}
	g.gaps, g.renewed = append(g.gaps, gap{now, now - g.renewed}), max(g.renewed, k.sent)
	return ""
}

// ageLeasesLocked is called for each acknowledged write. A quick one shows that the
// leader works, which then has no excuse for keeping leases.
func (w *Workload) ageLeasesLocked(k *call) {
	now := w.config.Now()
	if now-k.sent > time.Second || now-w.aged < time.Second || w.config.Tight && !grows(k.request) { // expiries may wait for space
		return
	}
	w.aged = now
	for _, g := range w.leases {
		if sent, known := w.renewals[g.id]; known && now-sent < maxRenewalDelay*time.Second {
			g.age = 0
		}
		g.age++
		if g.ttl <= maxShortTTL && time.Duration(g.age-maxLateness)*time.Second > w.slowest(time.Duration(g.ttl)*time.Second) {
			w.failf(ruleLease, "lease %x with TTL %d still exists at %v, after %d seconds without a renewal under one leader", g.id, g.ttl, now, g.age)
		}
	}
}

// inspectLease may first renew, on any target, a lease that has spent some of its time.
func (c *client) inspectLease() {
	var idle []int64
	c.w.locked(func() {
		for _, g := range c.w.leases {
			if c.w.config.Now()-g.renewed > time.Second {
				idle = append(idle, g.id)
			}
		}
	})
	if len(idle) == 0 || c.chance(40) {
		c.timeToLive(c.watchedLease())
		return
	}
	id := pick(c.Rand, idle...)
	c.fork().renew(id)
	c.sleep(time.Microsecond) // so that the renewal is known to precede the request
	c.timeToLive(id)
}

func (c *client) timeToLive(id int64) {
	w, r, got := c.w, &pb.LeaseTimeToLiveRequest{ID: id, Keys: c.chance(70)}, new(pb.LeaseTimeToLiveResponse)
	var before grant
	w.locked(func() {
		if g := w.grantAt(id, w.newest()); g != nil {
			before = *g
		}
	})
	k := c.newCall(pb.Lease_LeaseTimeToLive_FullMethodName, r)
	keys := func(at int) (keys [][]byte, err error) {
		if p := w.points[at]; r.Keys {
			keys = w.attached(id, p.revision)
			err = p.rules.mayReadAll(k.user, keys)
		}
		return keys, err
	}
	if err := c.invoke(k, got); err != nil {
		c.checkVerdict(k, err, k.from, func(at int) error { _, err := keys(at); return err })
		return
	}
	now := w.config.Now()
	w.verify(ruleLease, k, func() string {
		if got.TTL == -1 && got.GrantedTTL == 0 {
			return unless(w.goneSince(id, k.from), "finds no lease, but it exists")
		}
		if _, renewed := w.renewals[id]; !renewed && before.remaining > 0 && got.TTL > before.remaining && len(w.grants[id]) == 1 {
			return fmt.Sprintf("gets {%s} after a checkpoint of %d seconds", text(got), before.remaining)
		}
		// All parts of the response belong to one grant.
		lives := slices.DeleteFunc(w.livesSince(id, k.from), func(g *grant) bool { return g.ttl != got.GrantedTTL || got.TTL > g.ttl })
		if len(lives) == 0 {
			return fmt.Sprintf("gets {%s}, but there is no such lease", text(got))
		}
		spent, gap := w.fastest(time.Duration(got.GrantedTTL-got.TTL-1)*time.Second), lives[0].longestGap(k.sent, now)
		lives = slices.DeleteFunc(lives, func(g *grant) bool { return spent > g.longestGap(k.sent, now) })
		if len(lives) == 0 {
			return fmt.Sprintf("gets {%s}, although renewals were at most %v apart", text(got), gap)
		}
		return unless(w.since(k.from, func(at int) bool {
			want, err := keys(at)
			return err == nil && slices.Contains(lives, w.grantAt(id, at)) && slices.EqualFunc(got.Keys, want, bytes.Equal)
		}), "gets {%s}, with keys that this grant did not have or the user may not read", text(got))
	})
}

// listLeases returns the IDs in order. Only a member without a leader may list old ones.
func (c *client) listLeases() (ids []int64, err error) {
	began := c.w.config.Now() // a member that wakes from a pause reports a leader, and then forgets it
	w, out, before := c.w, new(pb.LeaseLeasesResponse), c.status()
	k := c.newCall(pb.Lease_LeaseLeases_FullMethodName, new(pb.LeaseLeasesRequest))
	if err := c.invoke(k, out); err != nil {
		c.checkVerdict(k, err, 0, func(at int) error {
			if p := w.points[at]; p.rules.mayAdminister(p.rules.as(k.user)) != nil {
				return rpctypes.ErrGRPCPermissionDenied
			}
			return nil
		})
		return nil, err
	}
	for _, l := range out.Leases {
		ids = append(ids, l.ID)
	}
	slices.Sort(ids)
	after := c.status()
	led := !c.target.Agent && before.GetLeader() != 0 && after.GetLeader() == before.Leader && after.RaftTerm == before.RaftTerm &&
		w.config.Now()-began < maxLeaderCheck
	w.verify(ruleLease, k, func() string {
		first := w.floorOf(k, out.Header)
		if led {
			first = k.from
		}
		for i, id := range ids {
			if len(w.livesSince(id, first)) == 0 || i > 0 && id == ids[i-1] {
				return fmt.Sprintf("lists lease %x twice, or although it does not exist", id)
			}
		}
		for _, g := range w.leases {
			if _, listed := slices.BinarySearch(ids, g.id); !listed && g.first <= first {
				return fmt.Sprintf("lacks lease %x", g.id)
			}
		}
		return ""
	})
	return ids, nil
}
