// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/internal/connect"
	"github.com/cleatd/cleat/ctl/internal/failure"
)

var (
	errUnconfirmed = errors.New("the cluster has not confirmed a renewal")
	errLeaseGone   = errors.New("its lease expired or was revoked")
)

// renewer keeps a lease alive, and knows until when it is certainly alive.
//
// A holder that is cut off is not told that its lease has expired. But a lease lasts at
// least a TTL from the moment at which a confirmed renewal was sent. The holder gives up
// after nine tenths of that time, which leaves a tenth for its job to stop.
//
// The keep-alive of etcd's client does not suffice. It reports an expiry only afterwards,
// and renews so rarely that an outage of half the TTL can cost the lease.
type renewer struct {
	client clientv3.Lease
	id     clientv3.LeaseID
	ttl    time.Duration
	gone   chan struct{} // closed when the cluster has said that the lease does not exist

	mu        sync.Mutex // guards the fields below, and the closing of gone
	confirmed time.Time  // when the latest confirmed renewal was sent
	refusal   error      // of a renewal since then, other than an outage
}

// newRenewer takes the time at which the request for the lease was sent.
func newRenewer(client clientv3.Lease, granted *clientv3.LeaseGrantResponse, sent time.Time) *renewer {
	return &renewer{
		client: client, id: granted.ID, ttl: time.Duration(granted.TTL) * time.Second,
		gone: make(chan struct{}), confirmed: sent,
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
	ctx, cancel := context.WithTimeout(ctx, r.ttl)
	defer cancel()
	sent := time.Now()
	_, err := r.client.KeepAliveOnce(ctx, r.id)

	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case err == nil && sent.After(r.confirmed):
		r.confirmed, r.refusal = sent, nil
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		r.markGoneLocked()
	case err != nil && !failure.IsUnserved(err):
		r.refusal = err
	}
}

func (r *renewer) markGoneLocked() {
	select {
	case <-r.gone:
	default:
		close(r.gone)
	}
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
		return 0, fmt.Errorf("its lease cannot be renewed: %w", r.refusal)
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
