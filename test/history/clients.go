// SPDX-License-Identifier: Apache-2.0

package history

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Options are the number of clients, their connections and their choices.
type Options struct {
	Seed     uint64                            // of the clients' choices
	Interval time.Duration                     // shortest time between two requests of a client; positive
	Members  int                               // members are counted from 0
	Dial     func(member int) *clientv3.Client // opens a connection; its client closes it

	// Clients of each member.
	Requesters int // send requests of all kinds
	Lockers    int // take a lock and write under it
	Leasers    int // grant leases and keep, revoke or abandon them
	Watchers   int
}

// Clients is all clients of a run. Its methods may be called concurrently.
type Clients struct {
	disconnectWriters         []func()
	history                   *History
	stopWriters, stopWatchers context.CancelFunc
	writers                   sync.WaitGroup
	watchers                  sync.WaitGroup
}

// Start starts clients that work until they are stopped. Stop must be called in
// the end.
func Start(h *History, o Options) *Clients {
	work, stop := context.WithCancel(context.Background())
	drain, done := context.WithCancel(context.Background())
	all := &Clients{history: h, stopWriters: stop, stopWatchers: done}
	place := uint64(0) // among the clients
	start := func(group *sync.WaitGroup, count, member int, run func(c *Client)) {
		for range count {
			place++
			c := NewClient(h, o.Dial(member))
			c.rng, c.interval = rand.New(rand.NewPCG(o.Seed, 100+place)), o.Interval
			disconnect := sync.OnceFunc(func() { _ = c.conn.Close() })
			if group == &all.writers {
				all.disconnectWriters = append(all.disconnectWriters, disconnect)
			}
			group.Go(func() {
				defer disconnect()
				run(c)
			})
		}
	}
	for m := range o.Members {
		start(&all.writers, o.Requesters, m, func(c *Client) { c.run(work) })
		start(&all.writers, o.Lockers, m, func(c *Client) { c.useLocks(work, string('a'+rune(m%2))) })
		start(&all.writers, o.Leasers, m, func(c *Client) { c.useLeases(work) })
		start(&all.watchers, o.Watchers, m, func(c *Client) { c.useWatches(work, drain, m) })
	}
	return all
}

// StopWriters stops all clients but the watchers, and waits for the responses to
// their last requests.
func (c *Clients) StopWriters() {
	c.stopWriters()
	c.writers.Wait()
}

// Stop stops all clients and waits for them, even if their members are down.
func (c *Clients) Stop() {
	c.stopWriters()
	for _, disconnect := range c.disconnectWriters {
		disconnect() // a canceled concurrency.Mutex unlocks without a timeout
	}
	c.writers.Wait()
	c.stopWatchers()
	c.watchers.Wait()
}

// Finish stops the writers, waits until their leases have expired and every
// watcher has received the last event, and stops the watchers. The cluster must
// be healthy. The requests of Finish itself use conn.
func (c *Clients) Finish(ctx context.Context, conn *clientv3.Client) error {
	defer c.Stop()
	c.StopWriters()
	if err := AwaitLeaseExpiry(ctx, conn); err != nil {
		return err
	}
	last := NewClient(c.history, conn)
	ends := map[string]int64{}
	for _, prefix := range []string{Registers, markers, ""} {
		a, err := last.do(Single(Step{Verb: Put, Key: prefix + "end", Value: last.Value()}))
		if err != nil {
			return fmt.Errorf("put the last event of %q: %w", prefix, err)
		}
		ends[prefix] = a.revision
	}
	return retry(ctx, func(context.Context) error { return c.history.checkDrained(ends) })
}

// AwaitLeaseExpiry waits until a member has no key with a lease.
func AwaitLeaseExpiry(ctx context.Context, conn *clientv3.Client) error {
	return retry(ctx, func(ctx context.Context) error {
		r, err := conn.Get(ctx, Leased, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err == nil && r.Count > 0 {
			err = fmt.Errorf("%d keys with a lease are left", r.Count)
		}
		return err
	})
}

// checkDrained fails if a watcher has not received the last event of its range.
func (h *History) checkDrained(ends map[string]int64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, w := range h.watches {
		if end, found := ends[w.prefix]; found && !w.received(end) {
			return fmt.Errorf("the watcher at member %d of %q has not received revision %d", w.member+1, w.prefix, end)
		}
	}
	return nil
}

// retry repeats try until it succeeds. When ctx ends it returns the last error.
func retry(ctx context.Context, try func(ctx context.Context) error) error {
	for {
		short, cancel := context.WithTimeout(ctx, requestTimeout)
		err := try(short)
		cancel()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ctx.Err(), err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}
