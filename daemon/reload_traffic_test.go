// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/daemon/settings"
)

// Neither requests, nor watches, nor leases may notice a hundred reloads with
// changing limits. A larger max-request-bytes needs a new gRPC server each time.
func TestReload_FailsNoRequest(t *testing.T) {
	r := beginReloading(t, testOptions(t, shortDir(t)))
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	lease, err := r.client.Grant(ctx, 600)
	if err != nil {
		t.Fatal(err)
	}
	alive, err := r.client.KeepAlive(ctx, lease.ID)
	if err != nil {
		t.Fatal(err)
	}
	events := r.client.Watch(ctx, "put/", clientv3.WithPrefix())
	large, err := clientv3.New(clientv3.Config{
		Endpoints: r.client.Endpoints(), DialTimeout: testTimeout, MaxCallSendMsgSize: 32 << 20, Logger: zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer large.Close()
	if _, err := large.Put(ctx, "large", ""); err != nil { // its connection is from before the limits
		t.Fatal(err)
	}
	var puts atomic.Int64
	done := make(chan struct{}) // a put
	var working sync.WaitGroup
	stop := make(chan struct{})
	for worker := range 4 {
		working.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				default:
				}
				if _, err := r.client.Put(ctx, fmt.Sprintf("put/%d", worker), fmt.Sprint(n)); err != nil {
					t.Errorf("put %d of worker %d: %v", n, worker, err)
					return
				}
				puts.Add(1)
				select {
				case done <- struct{}{}:
				default:
				}
				if _, err := r.client.KeepAliveOnce(ctx, lease.ID); err != nil {
					t.Errorf("renewal %d of worker %d: %v", n, worker, err)
					return
				}
			}
		})
	}
	for n := range 100 {
		o := r.reloadWith(func(c *settings.Config) {
			c.MaxRequestBytes = int64(1+n%4+n/10)<<20 + 1
			c.MaxTxnOps = int64(10 + n%3)
			c.QuotaBytes = int64(n%2) << 40
			c.MemoryBytes = int64(n%3) * (512 << 20)
			c.BcryptCost = int64(4 + n%2)
			c.HashInterval = time.Duration(n%3) * time.Minute
			c.WatchProgressInterval = time.Duration(1+n%5) * time.Minute
		})
		if o.Err != nil || len(o.Changed) == 0 {
			t.Fatalf("reload %d: %+v", n, o)
		}
		select {
		case <-done:
		case <-ctx.Done():
			t.Fatalf("no put gets through after reload %d", n)
		}
	}
	if _, err := large.Put(ctx, "large", strings.Repeat("x", 8<<20)); err != nil {
		t.Error(err)
	}
	close(stop)
	working.Wait()
	for seen := int64(0); seen < puts.Load(); {
		select {
		case w := <-events:
			if w.Err() != nil || w.Canceled {
				t.Fatalf("the watch ends after %d of %d events: %v", seen, puts.Load(), w.Err())
			}
			seen += int64(len(w.Events))
		case <-ctx.Done():
			t.Fatalf("the watch has %d of %d events", seen, puts.Load())
		}
	}
	for len(alive) > 0 {
		if k, open := <-alive; !open || k == nil {
			t.Fatal("the stream of renewals has ended")
		}
	}
	if ttl, err := r.client.TimeToLive(ctx, lease.ID); err != nil || ttl.TTL <= 0 {
		t.Errorf("the lease: %+v, %v", ttl, err)
	}
}
