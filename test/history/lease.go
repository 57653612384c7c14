// SPDX-License-Identifier: Apache-2.0

package history

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// leaseRecord is what clients know of a lease.
type leaseRecord struct {
	id          int64
	earliestEnd time.Duration // the lease must not expire before this time
	reason      string        // the response that earliestEnd follows from
	revoked     time.Duration // when a client first asked to revoke it; zero: never
}

// Grant grants a lease. Its TTL counts from the request, not from the response.
func (c *Client) Grant(ttl int64) (int64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	sent := c.history.Now()
	r, err := c.conn.Grant(ctx, ttl)
	if err != nil {
		return 0, err
	}
	if r.ResponseHeader.ClusterId != c.history.cluster {
		return 0, fmt.Errorf("cluster %x has answered", r.ResponseHeader.ClusterId)
	}
	c.history.extendLease(int64(r.ID), sent, r.TTL, "granted")
	return int64(r.ID), nil
}

// KeepAlive renews a lease. Its TTL counts from the request, too.
func (c *Client) KeepAlive(id int64) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	sent := c.history.Now()
	r, err := c.conn.KeepAliveOnce(ctx, clientv3.LeaseID(id))
	if err != nil {
		return err
	}
	c.history.extendLease(id, sent, r.TTL, "kept alive")
	return nil
}

func (c *Client) revoke(id int64) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	c.history.revokeLease(id)
	_, _ = c.conn.Revoke(ctx, clientv3.LeaseID(id)) // otherwise the lease expires
}

func (h *History) extendLease(id int64, sent time.Duration, ttl int64, what string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	t := h.leases[id]
	if t == nil {
		t = &leaseRecord{id: id}
		h.leases[id] = t
	}
	if until := sent + time.Duration(ttl)*time.Second; until > t.earliestEnd {
		t.earliestEnd, t.reason = until, fmt.Sprintf("%s for %d s at %.6f", what, ttl, sent.Seconds())
	}
}

func (h *History) revokeLease(id int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t := h.leases[id]; t.revoked == 0 {
		t.revoked = h.Now()
	}
}

// useLeases grants leases, attaches keys, and then keeps them alive, revokes or
// abandons them.
func (c *Client) useLeases(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		id, err := c.Grant(2 + c.rng.Int64N(4))
		if err != nil {
			c.pause(ctx)
			continue
		}
		for key := range 1 + c.rng.IntN(3) {
			name := fmt.Sprintf("%s%d/%d/%d", Leased, c.id, n, key)
			_, _ = c.do(Single(Step{Verb: Put, Key: name, Value: c.Value(), Lease: id})) // the history records the outcome
		}
		switch c.rng.IntN(3) {
		case 0: // abandoned
		case 1:
			c.pause(ctx)
			c.revoke(id)
		default:
			c.keep(ctx, id)
		}
	}
}

// keep keeps a lease alive for several TTLs and then abandons it.
func (c *Client) keep(ctx context.Context, id int64) {
	for range 5 + c.rng.IntN(10) {
		select {
		case <-time.After(700 * time.Millisecond):
		case <-ctx.Done():
			return
		}
		if err := c.KeepAlive(id); err != nil && ctx.Err() != nil {
			return
		}
	}
}
