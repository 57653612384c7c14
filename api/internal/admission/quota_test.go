// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
)

func newQuota(limit int64) *quota {
	q := new(quota)
	q.limit.Store(limit)
	return q
}

// Concurrent callers never acquire more than the limit, and every waiter gets
// its part in the end.
func TestQuota_IsNeverExceeded(t *testing.T) {
	const takers, times, each, limit = 8, 200, 3, 10
	b := newQuota(limit)
	var group sync.WaitGroup
	for range takers {
		group.Go(func() {
			for range times {
				if err := b.acquire(t.Context(), each); err != nil {
					t.Error(err)
					return
				}
				if used := b.used.Load(); used > limit {
					t.Errorf("%d of %d bytes are acquired", used, limit)
				}
				b.release(each)
			}
		})
	}
	group.Wait()
	if used := b.used.Load(); used != 0 || b.waiting.Load() != 0 {
		t.Errorf("%d bytes are still acquired", used)
	}
}

func TestQuota_AcquireReturnsTheContextsCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newQuota(1)
		b.tryAcquire(1)
		cause := errors.New("gone")
		ctx, cancel := context.WithCancelCause(t.Context())
		left := make(chan error)
		go func() { left <- b.acquire(ctx, 1) }()
		synctest.Wait()
		cancel(cause)
		if err := <-left; !errors.Is(err, cause) {
			t.Errorf("got %v", err)
		}
	})
}

// After a broken connection gRPC returns its unsent buffers late or never.
func TestConnQuota_CloseReleasesEverythingOnce(t *testing.T) {
	b := newQuota(100)
	p := connQuota{shared: b}
	if !p.tryAcquire(60) || p.tryAcquire(60) {
		t.Fatal("acquired more than the limit")
	}
	p.release(10)
	p.close()
	if used := b.used.Load(); used != 0 {
		t.Errorf("%d bytes are acquired after close", used)
	}
	p.release(50)
	if !p.tryAcquire(100) {
		t.Error("memory acquired by a closed connection was counted")
	}
	p.release(100)
	p.close()
	if used := b.used.Load(); used != 0 {
		t.Errorf("%d bytes are acquired after late releases", used)
	}
}
