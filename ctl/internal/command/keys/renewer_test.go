// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/internal/connect"
)

// delayedLease responds to the nth renewal after a delay.
type delayedLease struct {
	clientv3.Lease
	sent    atomic.Int64
	respond func(n int64) (time.Duration, error)
}

func (l *delayedLease) KeepAliveOnce(ctx context.Context, _ clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	delay, err := l.respond(l.sent.Add(1))
	select {
	case <-time.After(delay):
		return nil, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func TestRenewer_GivesUpOnlyBeforeAnExpiry(t *testing.T) {
	const ttl, never = 10 * time.Second, time.Hour
	hangIf := func(hangs func(int64) bool) func(int64) (time.Duration, error) {
		return func(n int64) (time.Duration, error) {
			if hangs(n) {
				return never, nil
			}
			return 0, nil
		}
	}
	for name, c := range map[string]struct {
		respond func(int64) (time.Duration, error)
		want    error
	}{
		"a slow link":           {func(int64) (time.Duration, error) { return 7 * time.Second, nil }, nil},
		"one member hangs":      {hangIf(func(n int64) bool { return n%3 == 1 }), nil},
		"an outage of 7 tenths": {hangIf(func(n int64) bool { return n <= 7 }), nil},
		"cut off":               {hangIf(func(int64) bool { return true }), errUnconfirmed},
		"no permission":         {func(int64) (time.Duration, error) { return 0, rpctypes.ErrPermissionDenied }, rpctypes.ErrPermissionDenied},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			r := newRenewer(&delayedLease{respond: c.respond}, &clientv3.LeaseGrantResponse{TTL: 10}, began)
			defer connect.InBackground(t.Context(), r.run)()
			ctx, cancel := context.WithTimeout(t.Context(), 10*ttl)
			defer cancel()
			err := r.awaitExpiry(ctx)
			if !errors.Is(err, c.want) || err != nil && time.Since(began) >= ttl {
				t.Errorf("%s: %v after %s of simulated time", name, err, time.Since(began))
			}
		})
	}
}

func TestRenewer_RecoversFromAnOutageWhileItWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		firstHangs := func(n int64) (time.Duration, error) {
			if n == 1 {
				return time.Hour, nil
			}
			return 0, nil
		}
		r := newRenewer(&delayedLease{respond: firstHangs}, &clientv3.LeaseGrantResponse{TTL: 10}, time.Now().Add(-time.Minute))
		defer connect.InBackground(t.Context(), r.run)()
		if err := r.awaitRecovery(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := r.timeLeft(); err != nil {
			t.Error(err)
		}
	})
}
