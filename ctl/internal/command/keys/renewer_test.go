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
	delay, err := l.respond(l.sent.Add(1) - 1)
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
		"a slow link":           {func(n int64) (time.Duration, error) { return time.Duration(min(n, 1)) * 7 * time.Second, nil }, nil},
		"one member hangs":      {hangIf(func(n int64) bool { return n%3 == 1 }), nil},
		"an outage of 7 tenths": {hangIf(func(n int64) bool { return n >= 1 && n <= 7 }), nil},
		"cut off":               {hangIf(func(n int64) bool { return n > 0 }), errUnconfirmed},
		"no permission": {func(n int64) (time.Duration, error) {
			if n > 0 {
				return 0, rpctypes.ErrPermissionDenied
			}
			return 0, nil
		}, rpctypes.ErrPermissionDenied},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, began := newRenewer(&delayedLease{respond: c.respond}, &clientv3.LeaseGrantResponse{TTL: 10}), time.Now()
			if err := r.renew(t.Context()); err != nil {
				t.Fatal(err)
			}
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
