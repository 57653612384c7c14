// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// workload is clients that put new keys and record which were acknowledged.
type workload struct {
	t       *testing.T
	add     func(*clientv3.Client) // starts another writer
	cancel  context.CancelFunc
	writers int
	done    sync.WaitGroup

	mu       sync.Mutex // guards the fields below
	acked    map[string]string
	failures []error       // of puts with unknown outcome
	lastAck  time.Time     // zero before the first
	pause    time.Duration // the longest time without an acknowledgement, since takePause
}

// startWorkload starts writers, each with the client for its number.
func startWorkload(t *testing.T, writers int, client func(n int) *clientv3.Client) *workload {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	w := &workload{t: t, cancel: stop, acked: make(map[string]string)}
	w.add = func(c *clientv3.Client) {
		n := w.writers
		w.writers++
		w.done.Go(func() { w.write(ctx, c, n) })
	}
	for n := range writers {
		w.add(client(n))
	}
	t.Cleanup(w.stop)
	w.awaitPuts()
	return w
}

func (w *workload) write(ctx context.Context, c *clientv3.Client, writer int) {
	for n := 0; ctx.Err() == nil; n++ {
		key, value := fmt.Sprintf("load/%d/%d", writer, n), fmt.Sprint("value ", writer*n)
		limited, cancel := context.WithTimeout(ctx, timeout/2)
		_, err := c.Put(limited, key, value)
		cancel()
		w.mu.Lock()
		if err == nil {
			w.acked[key] = value
			now := time.Now()
			w.pause, w.lastAck = max(w.pause, now.Sub(cmp.Or(w.lastAck, now))), now
		} else if ctx.Err() == nil {
			w.failures = append(w.failures, fmt.Errorf("put %s: %w", key, err))
		}
		w.mu.Unlock()
	}
}

// awaitPuts waits for another hundred acknowledged puts.
func (w *workload) awaitPuts() {
	w.t.Helper()
	enough := w.ackedCount() + 100
	eventually(w.t, "puts are acknowledged", func() error {
		if n := w.ackedCount(); n < enough {
			return fmt.Errorf("%d of %d; failures: %v", n, enough, w.lastFailures())
		}
		return nil
	})
}

func (w *workload) ackedCount() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.acked)
}

// takePause returns the longest time since its last call in which no writer's put was acknowledged.
func (w *workload) takePause() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	pause := w.pause
	w.pause = 0
	return pause.Round(time.Millisecond)
}

// lastFailures returns the last few errors.
func (w *workload) lastFailures() []error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.failures[max(0, len(w.failures)-5):])
}

// stop stops the writers.
func (w *workload) stop() {
	w.cancel()
	w.done.Wait()
}

// checkAcked stops the writers, and fails unless every acknowledged put is
// there. It returns their number.
func (w *workload) checkAcked(c *clientv3.Client) int {
	w.t.Helper()
	w.stop()
	r, err := c.Get(withTimeout(w.t), "load/", clientv3.WithPrefix())
	if err != nil {
		w.t.Fatalf("read the keys: %v", err)
	}
	lost := maps.Clone(w.acked)
	for _, kv := range r.Kvs {
		if lost[string(kv.Key)] == string(kv.Value) {
			delete(lost, string(kv.Key))
		}
	}
	if len(lost) > 0 {
		w.t.Errorf("%d of %d acknowledged puts are lost or changed, such as %v", len(lost), len(w.acked), slices.Sorted(maps.Keys(lost))[0])
	}
	return len(w.acked)
}

// wantNoFailures fails if any put has failed.
func (w *workload) wantNoFailures() {
	w.t.Helper()
	if failed := w.lastFailures(); len(failed) > 0 {
		w.t.Errorf("puts failed: %v", failed)
	}
}

// socketClient returns a client of the machine's socket that reconnects after
// reboots.
func (m *machine) socketClient() *clientv3.Client {
	m.t.Helper()
	return newClient(m.t, clientv3.Config{Endpoints: []string{"unix:///run/cleat/cleat.sock"}}, func(ctx context.Context, _ string) (net.Conn, error) {
		return m.dialUnix(ctx, "/run/cleat/cleat.sock")
	})
}

// networkClient returns a client that connects over the network from the
// machine.
func (m *machine) networkClient(trust *tls.Config, endpoints ...string) *clientv3.Client {
	m.t.Helper()
	return newClient(m.t, clientv3.Config{Endpoints: endpoints, TLS: trust}, m.dialTCP)
}

// newClient returns a client that reconnects fast to a restarted member.
func newClient(t testing.TB, config clientv3.Config, dial func(context.Context, string) (net.Conn, error)) *clientv3.Client {
	t.Helper()
	reconnect := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.5, Jitter: 0.2, MaxDelay: 500 * time.Millisecond}
	config.Logger = zap.NewNop()
	config.DialKeepAliveTime, config.DialKeepAliveTimeout = time.Second, time.Second // detects a cut network
	config.DialOptions = []grpc.DialOption{
		grpc.WithContextDialer(dial),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: time.Second}),
	}
	c, err := clientv3.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}
