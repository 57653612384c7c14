// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

const leaseTTL = 3600 // seconds, longer than any measurement

func grants(clients int) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		return s.generate(ctx, clients, closedLoop(func(ctx context.Context, worker int) error {
			_, err := s.clientOf(worker).Grant(ctx, leaseTTL)
			return err
		}))
	}
}

// keepAlives renews all leases round and round, with one stream on each connection.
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

// keepAliveOnce renews each of the leases once.
func (s *session) keepAliveOnce(ctx context.Context, worker int, ids []int64) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	stream, err := pb.NewLeaseClient(s.clients[worker].ActiveConnection()).LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	for sent, answered := 0, 0; answered < len(ids); {
		if sent < min(answered+keepAlivesInFlight, len(ids)) {
			if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: ids[sent]}); err != nil {
				return err
			}
			sent++
			continue
		}
		answer, err := stream.Recv()
		if err != nil {
			return err
		}
		if answer.ID != ids[answered] || answer.TTL <= 0 {
			return errLeaseLost
		}
		answered++
	}
	return nil
}

var errLeaseLost = errors.New("a keep-alive was answered out of order, or its lease is lost")

// keepAlive renews the leases round and round until the recorder is done. Answers on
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
		answer, err := stream.Recv()
		if err != nil {
			return err
		}
		if answer.ID != ids[i%len(ids)] || answer.TTL <= 0 {
			return errLeaseLost
		}
		r.add(sent[i%keepAlivesInFlight], time.Now())
		if err := send(i + keepAlivesInFlight); err != nil {
			return err
		}
	}
	return nil
}

// leaseStats are the costs of leases from grant to expiry, each with one key.
type leaseStats struct {
	Contender string `json:"contender"`
	Leases    int    `json:"leases"`
	// CPU time of the server for each lease. Expire counts from the last keep-alive
	// until all keys are deleted, so it includes the idle time between.
	Grant         float64 `json:"grant_server_cpu_us"`
	KeepAlive     float64 `json:"keep_alive_server_cpu_us"`
	Expire        float64 `json:"expire_server_cpu_us"`
	GrantRate     float64 `json:"grants_per_s"`
	KeepAliveRate float64 `json:"keep_alives_per_s"`
	Late          float64 `json:"last_deletion_late_s"` // after the last TTL ended
	Memory        int64   `json:"rss_bytes"`            // with all leases
	OtherCPU      float64 `json:"cpu_share_of_others"`  // the highest of the three
}

func (a leaseStats) noise() float64 { return a.OtherCPU }

const leaseWorkload = "leases"

// leaseLifetimes measures leases from grant to expiry.
func (b bench) leaseLifetimes(ctx context.Context, report *report) error {
	if !b.workloadFilter.MatchString(leaseWorkload) {
		return nil
	}
	sizes := []int{1000, 10_000, 100_000}
	if b.quick {
		sizes = sizes[:2]
	}
	for _, n := range sizes {
		for _, c := range b.mtlsContenders() {
			a, err := retryNoisy(b.quick, func() (leaseStats, error) { return b.measureLeases(ctx, c, n) })
			if err != nil {
				return fmt.Errorf("%s: %d leases: %w", c.name, n, err)
			}
			report.Leases = append(report.Leases, a)
			fmt.Fprintf(b.log, "leases  %s  %+v\n", c.name, a)
		}
	}
	return nil
}

// measureLeases measures n leases on a fresh server. The TTL leaves time to grant and
// renew all before the first expires.
func (b bench) measureLeases(ctx context.Context, c contender, n int) (a leaseStats, err error) {
	all, err := startCluster(ctx, c, b.root, 1)
	if err != nil {
		return a, err
	}
	defer all.close()
	s, err := newSession(ctx, b.settings, all, connections)
	if err != nil {
		return a, err
	}
	defer s.close()
	ttl := 10*time.Second + time.Duration(n)*2*time.Millisecond
	a.Contender, a.Leases = c.name, n
	var granted []int64
	used, err := s.meterWhile(func() (err error) {
		granted, err = s.grant(ctx, n, int64(ttl/time.Second))
		return err
	})
	if err != nil {
		return a, fmt.Errorf("grant: %w", err)
	}
	a.Grant, a.GrantRate = perLease(used, n)
	a.OtherCPU = used.otherCPU
	if err := s.attachKeys(ctx, granted); err != nil {
		return a, fmt.Errorf("attach keys: %w", err)
	}
	deleted := s.clients[0].Watch(ctx, rangePrefix, clientv3.WithPrefix(), clientv3.WithFilterPut())
	if used, err = s.meterWhile(func() error { return s.keepAliveAll(ctx, granted) }); err != nil {
		return a, fmt.Errorf("keep alive: %w", err)
	}
	a.KeepAlive, a.KeepAliveRate = perLease(used, n)
	a.Memory, a.OtherCPU = used.memory, max(a.OtherCPU, used.otherCPU)
	if used, err = s.meterWhile(func() error { return waitDeleted(ctx, deleted, n, 2*ttl+readyTimeout) }); err != nil {
		return a, fmt.Errorf("expire: %w", err)
	}
	a.Expire, _ = perLease(used, n)
	a.Late, a.OtherCPU = (used.elapsed - ttl).Seconds(), max(a.OtherCPU, used.otherCPU)
	return a, nil
}

func perLease(used usage, n int) (cpu, rate float64) {
	return float64(used.cpu.Microseconds()) / float64(n), float64(n) / used.elapsed.Seconds()
}

// attachKeys puts one key for each lease.
func (s *session) attachKeys(ctx context.Context, granted []int64) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(len(s.clients))
	for first := 0; first < len(granted); first += putsPerTxn {
		group.Go(func() error {
			var puts []clientv3.Op
			for i := first; i < min(first+putsPerTxn, len(granted)); i++ {
				puts = append(puts, clientv3.OpPut(rangeKey(i), value(), clientv3.WithLease(clientv3.LeaseID(granted[i]))))
			}
			_, err := s.clientOf(first / putsPerTxn).Txn(ctx).Then(puts...).Commit()
			return err
		})
	}
	return group.Wait()
}

// keepAliveAll renews each lease once, spread over all connections.
func (s *session) keepAliveAll(ctx context.Context, granted []int64) error {
	group, ctx := errgroup.WithContext(ctx)
	each := (len(granted) + len(s.clients) - 1) / len(s.clients)
	for i := range s.clients {
		ids := granted[min(i*each, len(granted)):min((i+1)*each, len(granted))]
		group.Go(func() error { return s.keepAliveOnce(ctx, i, ids) })
	}
	return group.Wait()
}

// waitDeleted returns when n keys have been deleted.
func waitDeleted(ctx context.Context, deleted clientv3.WatchChan, n int, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for n > 0 {
		select {
		case <-ctx.Done():
			return fmt.Errorf("%d keys of expired leases are left: %w", n, ctx.Err())
		case r, open := <-deleted:
			if err := r.Err(); err != nil || !open {
				return fmt.Errorf("the watch ended with %d keys left: %w", n, err)
			}
			n -= len(r.Events)
		}
	}
	return nil
}
