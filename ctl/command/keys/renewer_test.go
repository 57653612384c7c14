// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/ctl/connect"
)

// delayedLease responds to the nth renewal after a delay.
type delayedLease struct {
	pb.LeaseClient
	streams, sent atomic.Int64
	respond       func(n int64) (time.Duration, error)
}

type delayedStream struct {
	pb.Lease_LeaseKeepAliveClient
	lease  *delayedLease
	closed <-chan struct{}
}

func (l *delayedLease) LeaseKeepAlive(ctx context.Context, _ ...grpc.CallOption) (pb.Lease_LeaseKeepAliveClient, error) {
	l.streams.Add(1)
	return delayedStream{lease: l, closed: ctx.Done()}, nil
}

func (delayedStream) Send(*pb.LeaseKeepAliveRequest) error { return nil }

func (s delayedStream) Recv() (*pb.LeaseKeepAliveResponse, error) {
	delay, err := s.lease.respond(s.lease.sent.Add(1))
	select {
	case <-time.After(delay):
		return &pb.LeaseKeepAliveResponse{TTL: 10}, err
	case <-s.closed:
		return nil, context.Canceled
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
		"no permission":         {func(int64) (time.Duration, error) { return 0, rpctypes.ErrGRPCPermissionDenied }, rpctypes.ErrPermissionDenied},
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
			if kill := r.killTime(); !kill.After(time.Now()) || err != nil && kill.Sub(began) >= ttl {
				t.Errorf("%s: the job is killed after %s of simulated time", name, kill.Sub(began))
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

// Each new stream costs a user with a password an authentication.
func TestRenewer_ReusesItsStreamAndDoesNotSpin(t *testing.T) {
	for refusal, wantStreams := range map[error]int64{nil: 1, rpctypes.ErrGRPCNoLeader: 5} {
		synctest.Test(t, func(t *testing.T) {
			lease := &delayedLease{respond: func(int64) (time.Duration, error) { return 0, refusal }}
			ctx, cancel := context.WithTimeout(t.Context(), 5500*time.Millisecond)
			defer cancel()
			newRenewer(lease, &clientv3.LeaseGrantResponse{TTL: 10}, time.Now()).run(ctx)
			if lease.sent.Load() != 5 || lease.streams.Load() != wantStreams {
				t.Errorf("%v: %d renewals on %d streams", refusal, lease.sent.Load(), lease.streams.Load())
			}
		})
	}
}
