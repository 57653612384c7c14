// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
)

const leaseTTL = 3600 // seconds, longer than any measurement

// keepAlives renews all leases in a loop, with one stream on each connection.
// The client's own KeepAlive is no load: it renews every third of the TTL.
func keepAlives(leases int) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		granted, err := s.grant(ctx, leases, leaseTTL)
		if err != nil {
			return measurement{}, err
		}
		each := leases / len(s.clients)
		return s.generate(ctx, len(s.clients), func(ctx context.Context, worker int, r *recorder) error {
			return s.keepAlive(ctx, worker, granted[worker*each:(worker+1)*each], r)
		})
	}
}

// grant returns the IDs of n new leases.
func (s *session) grant(ctx context.Context, n int, ttl int64) ([]int64, error) {
	granted := make([]int64, n)
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(10 * len(s.clients))
	for i := range granted {
		group.Go(func() error {
			r, err := s.clientOf(i).Grant(ctx, ttl)
			if err == nil {
				granted[i] = int64(r.ID)
			}
			return err
		})
	}
	return granted, group.Wait()
}

const keepAlivesInFlight = 10 // on each stream

var errLeaseLost = errors.New("a keep-alive response is out of order, or its lease is lost")

// keepAlive renews the leases in a loop until the recorder is done. Responses on
// a stream come in the order of the requests.
func (s *session) keepAlive(ctx context.Context, worker int, ids []int64, r *recorder) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	stream, err := pb.NewLeaseClient(s.clients[worker].ActiveConnection()).LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	var sent [keepAlivesInFlight]time.Time // of the i-th keep-alive at i % keepAlivesInFlight
	send := func(i int) error {
		sent[i%keepAlivesInFlight] = time.Now()
		return stream.Send(&pb.LeaseKeepAliveRequest{ID: ids[i%len(ids)]})
	}
	for i := range keepAlivesInFlight {
		if err := send(i); err != nil {
			return err
		}
	}
	for i := 0; !r.done(); i++ {
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		if response.ID != ids[i%len(ids)] || response.TTL <= 0 {
			return errLeaseLost
		}
		r.add(sent[i%keepAlivesInFlight], time.Now())
		if err := send(i + keepAlivesInFlight); err != nil {
			return err
		}
	}
	return nil
}
