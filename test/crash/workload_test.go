// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// workload is clients that put keys through all members, each client its own
// keys, and record what was acknowledged and when.
type workload struct {
	clients []*clientv3.Client

	mu            sync.Mutex
	acked         map[string]string             // by key
	ackTimes      []time.Time                   // when each put was acknowledged, ascending
	lastResponses map[uint64][writers]time.Time // by member and writer
	slowest       [writers]time.Duration        // request of each writer
	failures      []error
}

func newWorkload() *workload {
	return &workload{acked: map[string]string{}, lastResponses: map[uint64][writers]time.Time{}}
}

// writers is the number of clients that write concurrently.
const writers = 8

// startWriters starts a workload and returns the function that stops it.
func (c *cluster) startWriters() (w *workload, stop func()) {
	c.t.Helper()
	return c.startClients((*workload).write)
}

// startClients is startWriters for clients that each run write.
func (c *cluster) startClients(write func(*workload, context.Context, *clientv3.Client, int)) (w *workload, stop func()) {
	c.t.Helper()
	w = newWorkload()
	ctx, cancel := context.WithCancel(c.t.Context())
	var all sync.WaitGroup
	for id := range writers {
		client := c.dial(id)
		w.clients = append(w.clients, client)
		all.Go(func() { write(w, ctx, client, id) })
	}
	return w, sync.OnceFunc(func() {
		cancel()
		all.Wait()
		for _, client := range w.clients {
			_ = client.Close()
		}
	})
}

func (w *workload) write(ctx context.Context, client *clientv3.Client, id int) {
	for n := 0; ctx.Err() == nil; n++ {
		w.put(ctx, client, id, writerKey(id, n), fmt.Sprint(n))
	}
}

func writerKey(id, n int) string { return fmt.Sprintf("w%d/%08d", id, n) }

func (w *workload) put(ctx context.Context, client *clientv3.Client, id int, key, text string) {
	short, cancel := context.WithTimeout(ctx, 10*time.Second)
	began := time.Now()
	r, err := client.Put(short, key, text)
	cancel()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.slowest[id] = max(w.slowest[id], time.Since(began))
	switch {
	case err == nil:
		w.acked[key] = text
		w.ackTimes = append(w.ackTimes, time.Now())
		responses := w.lastResponses[r.Header.MemberId]
		responses[id] = time.Now()
		w.lastResponses[r.Header.MemberId] = responses
	case ctx.Err() == nil:
		w.failures = append(w.failures, fmt.Errorf("%s: %w", key, err))
	}
}

// awaitWrites waits until n writes are acknowledged from now on. It returns the
// longest time without an acknowledged write since start.
func (w *workload) awaitWrites(t *testing.T, start time.Time, n int) time.Duration {
	t.Helper()
	now, deadline := time.Now(), time.After(timeout)
	for {
		w.mu.Lock()
		at, _ := slices.BinarySearchFunc(w.ackTimes, start, time.Time.Compare)
		after := slices.Clone(w.ackTimes[at:])
		w.mu.Unlock()
		if since, _ := slices.BinarySearchFunc(after, now, time.Time.Compare); len(after)-since >= n {
			longest := after[0].Sub(start)
			for i := range after[1:] {
				longest = max(longest, after[i+1].Sub(after[i]))
			}
			return longest
		}
		select {
		case <-deadline:
			t.Fatalf("%d writes acknowledged, want %d", len(after), n)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// awaitAnswersFrom waits until a member has answered every writer since start.
// gRPC reconnects to a restarted member only after a second.
func (w *workload) awaitResponsesFrom(t *testing.T, member uint64, start time.Time) {
	t.Helper()
	deadline := time.After(timeout)
	for {
		w.mu.Lock()
		responses := w.lastResponses[member]
		w.mu.Unlock()
		if !slices.ContainsFunc(responses[:], start.After) {
			return
		}
		select {
		case <-deadline:
			t.Fatalf("member %x has not answered all writers", member)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// checkAcked fails unless every member has every acknowledged write.
func (w *workload) checkAcked(c *cluster) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, client := range c.clients {
		r, err := client.Get(ctx, "w", clientv3.WithPrefix())
		if err != nil {
			c.t.Fatal(err)
		}
		have := map[string]string{}
		for _, kv := range r.Kvs {
			have[string(kv.Key)] = string(kv.Value)
		}
		for key, text := range w.acked {
			if have[key] != text {
				c.t.Errorf("member %d: %s was acknowledged as %q and is %q", i+1, key, text, have[key])
			}
		}
	}
	compareHashes(c.t, c.clients[0], c.clients[1])
	compareHashes(c.t, c.clients[0], c.clients[2])
}

// addFailure records a failed request.
func (w *workload) addFailure(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failures = append(w.failures, err)
}

func (w *workload) err() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return errors.Join(w.failures...)
}

// mixedClients is clients that read, run transactions, watch and keep leases
// alive beside a workload's writers.
type mixedClients struct {
	workload                       *workload
	gets, txns, keepAlives, events atomic.Int64
}

// readKey is acknowledged before the first get, so that each must find it.
const readKey = "read"

// startMixedClients starts two mixed clients, one on the sockets and one over
// TLS. Their failures are added to the workload's. leave stops them and returns
// a summary of what they did.
func (c *cluster) startMixedClients(w *workload) (leave func() (output string)) {
	c.t.Helper()
	c.put(0, readKey, "x")
	mixed := &mixedClients{workload: w}
	ctx, cancel := context.WithCancel(c.t.Context())
	var all sync.WaitGroup
	for id := range 2 {
		client := c.dial(id)
		c.t.Cleanup(func() { _ = client.Close() })
		lease, err := client.Grant(ctx, 9)
		if err != nil {
			c.t.Fatal(err)
		}
		kept, err := client.KeepAlive(ctx, lease.ID)
		if err != nil {
			c.t.Fatal(err)
		}
		watched := client.Watch(ctx, fmt.Sprintf("txn%d", id), clientv3.WithCreatedNotify())
		if r := <-watched; !r.Created {
			c.t.Fatalf("watch: %+v", r)
		}
		all.Go(func() { mixed.get(ctx, client) })
		all.Go(func() { mixed.txn(ctx, client, fmt.Sprintf("txn%d", id), lease.ID) })
		all.Go(func() { mixed.watch(ctx, watched) })
		all.Go(func() { mixed.keepAlive(ctx, kept) })
	}
	return sync.OnceValue(func() string {
		cancel()
		all.Wait()
		return fmt.Sprintf("%d gets, %d transactions, %d events and %d keep-alives", mixed.gets.Load(), mixed.txns.Load(), mixed.events.Load(), mixed.keepAlives.Load())
	})
}

func (m *mixedClients) get(ctx context.Context, client *clientv3.Client) {
	for ctx.Err() == nil {
		short, cancel := context.WithTimeout(ctx, 10*time.Second)
		r, err := client.Get(short, readKey)
		cancel()
		if err == nil && len(r.Kvs) != 1 {
			err = fmt.Errorf("%d keys, want 1", len(r.Kvs))
		}
		m.record(ctx, &m.gets, "get", err)
	}
}

// txn increments the version of a key that no other client changes. The key has
// a lease, so it vanishes if the lease expires.
func (m *mixedClients) txn(ctx context.Context, client *clientv3.Client, key string, lease clientv3.LeaseID) {
	for version := int64(0); ctx.Err() == nil; version++ {
		short, cancel := context.WithTimeout(ctx, 10*time.Second)
		r, err := client.Txn(short).
			If(clientv3.Compare(clientv3.Version(key), "=", version)).
			Then(clientv3.OpPut(key, "x", clientv3.WithLease(lease))).
			Commit()
		cancel()
		if err == nil && !r.Succeeded {
			err = fmt.Errorf("%s is not at version %d", key, version)
		}
		m.record(ctx, &m.txns, "txn", err)
	}
}

func (m *mixedClients) watch(ctx context.Context, watched clientv3.WatchChan) {
	version := int64(0)
	for r := range watched {
		if r.Err() != nil {
			m.record(ctx, &m.events, "watch", r.Err())
		}
		for _, e := range r.Events {
			var err error
			version++
			if e.Type != clientv3.EventTypePut || e.Kv.Version != version {
				err = fmt.Errorf("%s of %q, version %d, want %d", e.Type, e.Kv.Key, e.Kv.Version, version)
			}
			m.record(ctx, &m.events, "watch", err)
		}
	}
	if ctx.Err() == nil {
		m.workload.addFailure(fmt.Errorf("the watch ended after version %d", version))
	}
}

func (m *mixedClients) keepAlive(ctx context.Context, kept <-chan *clientv3.LeaseKeepAliveResponse) {
	for r := range kept {
		var err error
		if r.TTL <= 0 {
			err = fmt.Errorf("TTL %d", r.TTL)
		}
		m.record(ctx, &m.keepAlives, "keep alive", err)
	}
	if ctx.Err() == nil {
		m.workload.addFailure(fmt.Errorf("the keep-alive stream of a lease ended"))
	}
}

// record counts a successful request or adds a failure. Requests that the end
// of the test cancels are neither.
func (m *mixedClients) record(ctx context.Context, done *atomic.Int64, what string, err error) {
	switch {
	case err == nil:
		done.Add(1)
	case ctx.Err() == nil:
		m.workload.addFailure(fmt.Errorf("%s: %w", what, err))
	}
}
