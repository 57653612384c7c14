// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
)

var (
	errUnconfirmed = errors.New("the cluster has not confirmed a renewal")
	errRefused     = errors.New("its lease cannot be renewed")
	errLeaseGone   = errors.New("its lease expired or was revoked")
)

// renewer keeps a lease alive, and knows until when it is certainly alive.
//
// A holder that is cut off is not told that its lease has expired. But a lease lasts at
// least a TTL from the moment at which a confirmed renewal was sent. The holder gives up
// after nine tenths of that time. Its job has half of the rest to stop, and is then killed.
//
// The keep-alive of etcd's client does not suffice. It reports an expiry only afterwards,
// and renews so rarely that an outage of half the TTL can cost the lease. Its KeepAliveOnce
// retries without a delay, and authenticates a password for each renewal.
type renewer struct {
	client   pb.LeaseClient
	id       int64
	ttl      time.Duration
	gone     chan struct{}      // closed when the cluster has said that the lease does not exist
	idle     chan renewalStream // at most one, for the next renewal
	extended chan struct{}      // receives after confirmed has moved

	mu        sync.Mutex // guards the fields below, and the closing of gone
	confirmed time.Time  // when the latest confirmed renewal was sent
	refusal   error      // of a renewal since then, other than an outage
}

// renewalStream has at most one renewal in flight.
type renewalStream struct {
	calls pb.Lease_LeaseKeepAliveClient
	close context.CancelFunc
}

// newRenewer takes the time at which the request for the lease was sent.
func newRenewer(client pb.LeaseClient, granted *clientv3.LeaseGrantResponse, sent time.Time) *renewer {
	return &renewer{
		client: client, id: int64(granted.ID), ttl: time.Duration(granted.TTL) * time.Second,
		gone: make(chan struct{}), idle: make(chan renewalStream, 1), extended: make(chan struct{}, 1),
		confirmed: sent,
	}
}

// run sends ten renewals per TTL until ctx is done. They overlap, so that neither a slow link
// nor one member that hangs delays the next.
func (r *renewer) run(ctx context.Context) {
	var inFlight sync.WaitGroup
	defer inFlight.Wait()
	tick := time.NewTicker(r.ttl / 10)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.gone:
			return
		case <-tick.C:
			inFlight.Go(func() { r.renew(ctx) })
		}
	}
}

func (r *renewer) renew(ctx context.Context) {
	sent := time.Now()
	response, err := r.exchange(ctx)

	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err != nil:
		timedOut := time.Since(sent) >= r.ttl
		if !timedOut && !cmdline.IsUnserved(err) {
			r.refusal = rpctypes.Error(err)
		}
	case response.TTL <= 0:
		r.markGoneLocked()
	case sent.After(r.confirmed):
		r.confirmed, r.refusal = sent, nil
		select {
		case r.extended <- struct{}{}:
		default:
		}
	}
}

// exchange sends one renewal, and waits a TTL for its response. It uses the idle stream, or
// else a new one, which may lead to another member.
func (r *renewer) exchange(ctx context.Context) (*pb.LeaseKeepAliveResponse, error) {
	var stream renewalStream
	select {
	case stream = <-r.idle:
	default:
		ctx, stream.close = context.WithCancel(ctx)
	}
	timeout := time.AfterFunc(r.ttl, stream.close)
	defer timeout.Stop()

	var response *pb.LeaseKeepAliveResponse
	var err error
	if stream.calls == nil {
		stream.calls, err = r.client.LeaseKeepAlive(ctx, grpc.WaitForReady(true))
	}
	if err == nil {
		_ = stream.calls.Send(&pb.LeaseKeepAliveRequest{ID: r.id}) // Recv returns the cause of a failure
		response, err = stream.calls.Recv()
	}
	if err != nil {
		stream.close()
		return nil, err
	}
	select {
	case r.idle <- stream:
	default:
		stream.close()
	}
	return response, nil
}

func (r *renewer) markGoneLocked() {
	select {
	case <-r.gone:
	default:
		close(r.gone)
	}
}

// killTime returns when a job must be killed, so that it is gone before the lease can have expired.
func (r *renewer) killTime() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.confirmed.Add(r.ttl - r.ttl/20)
}

// timeLeft returns how long the lease can be relied on, or why it cannot.
func (r *renewer) timeLeft() (time.Duration, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	limit := r.ttl - r.ttl/10
	left := limit - time.Since(r.confirmed)
	switch {
	case left > 0:
		return left, nil
	case r.refusal != nil:
		return 0, fmt.Errorf("%w: %w", errRefused, r.refusal)
	}
	return 0, fmt.Errorf("%w for %s", errUnconfirmed, limit)
}

// awaitRecovery gives the renewals one TTL to catch up. A lock can be acquired right after
// an outage, when the lease has survived but no renewal has confirmed that yet.
func (r *renewer) awaitRecovery(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.ttl)
	defer cancel()
	for {
		left, err := r.timeLeft()
		if left > r.ttl/10 {
			return nil
		}
		select {
		case <-ctx.Done():
			return err
		case <-r.gone:
			return errLeaseGone
		case <-time.After(connect.PollInterval):
		}
	}
}

// awaitExpiry says why the lease is gone or about to expire, or returns nil when ctx is done.
func (r *renewer) awaitExpiry(ctx context.Context) error {
	for {
		left, err := r.timeLeft()
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-r.gone:
			return errLeaseGone
		case <-time.After(left):
		}
	}
}
