// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// A session is a running cluster with connected clients. Clients are spread over
// the members; the first is connected to the leader.
type session struct {
	settings
	cluster cluster
	member  *member // the leader
	clients []*clientv3.Client
}

// newSession connects clients and returns when each has had a response.
func newSession(ctx context.Context, s settings, all cluster, connections int) (*session, error) {
	st := &session{settings: s, cluster: all, member: all[0]}
	for i := range connections {
		c, err := all[i%len(all)].client(ctx)
		if err != nil {
			st.close()
			return nil, err
		}
		st.clients = append(st.clients, c)
	}
	if err := st.waitApplied(ctx); err != nil {
		st.close()
		return nil, err
	}
	return st, nil
}

// waitApplied returns when all members have applied what was written: a
// linearizable get waits for that.
func (s *session) waitApplied(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(10)
	for _, c := range s.clients {
		group.Go(func() error {
			_, err := c.Get(ctx, "ready")
			return err
		})
	}
	return group.Wait()
}

func (s *session) close() {
	for _, c := range s.clients {
		_ = c.Close() // No request is running.
	}
}

// A recorder holds what one worker did in the time window. Only operations that
// end in the window count.
type recorder struct {
	from, to  time.Time
	latencies []time.Duration
	untimed   int // operations without a latency
}

func (r *recorder) done() bool { return time.Now().After(r.to) }

func (r *recorder) add(start, end time.Time) {
	if end.After(r.from) && end.Before(r.to) {
		r.latencies = append(r.latencies, end.Sub(start))
	}
}

// count adds operations that ended now and have no latency.
func (r *recorder) count(n int) {
	if now := time.Now(); now.After(r.from) && now.Before(r.to) {
		r.untimed += n
	}
}

// generate runs concurrent workers through warm-up and window, and measures the
// members' CPU time in the window. A worker must return when its recorder is
// done. The first error stops all.
func (s *session) generate(ctx context.Context, workers int, work func(ctx context.Context, worker int, r *recorder) error) (measurement, error) {
	from := time.Now().Add(s.warmup)
	to := from.Add(s.window)
	recorders := make([]recorder, workers)
	var total measurement
	group, ctx := errgroup.WithContext(ctx)
	// The meter starts first: after thousands of workers it would wake too late.
	group.Go(func() (err error) {
		total, err = s.meterWindow(ctx, from, to)
		return err
	})
	for i := range workers {
		recorders[i] = recorder{from: from, to: to}
		group.Go(func() error { return work(ctx, i, &recorders[i]) })
	}
	if err := group.Wait(); err != nil {
		return measurement{}, err
	}
	total.usage = total.scaledTo(s.window)
	for i := range recorders {
		total.latencies = append(total.latencies, recorders[i].latencies...)
		total.untimed += recorders[i].untimed
	}
	return total, nil
}

// closedLoop makes a worker that starts each operation when the last has ended.
func closedLoop(operation func(ctx context.Context, worker int) error) func(context.Context, int, *recorder) error {
	return func(ctx context.Context, worker int, r *recorder) error {
		for !r.done() {
			start := time.Now()
			if err := operation(ctx, worker); err != nil {
				return err
			}
			r.add(start, time.Now())
		}
		return nil
	}
}

// meterWhile measures what the members use while do runs.
func (s *session) meterWhile(do func() error) (usage, error) {
	m, err := startMeter(s.cluster.pids()...)
	if err != nil {
		return usage{}, err
	}
	if err := do(); err != nil {
		return usage{}, err
	}
	return m.stop()
}

func (s *session) meterWindow(ctx context.Context, from, to time.Time) (measurement, error) {
	if err := waitUntil(ctx, from); err != nil {
		return measurement{}, err
	}
	m, err := startMeter(s.cluster.pids()...)
	if err != nil {
		return measurement{}, err
	}
	if err := waitUntil(ctx, to); err != nil {
		return measurement{}, err
	}
	used, err := m.stop()
	return measurement{usage: used}, err
}

func waitUntil(ctx context.Context, moment time.Time) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(time.Until(moment)):
		return nil
	}
}

// Open-loop load: 1,000 puts a second, spread over some connections.
const (
	fixedRateClients = 10
	putInterval      = time.Millisecond
)

// putAtFixedRate updates existing keys until done is closed.
func (s *session) putAtFixedRate(ctx context.Context, done <-chan struct{}) (measurement, error) {
	return atFixedRate(ctx, done, func(ctx context.Context, i int) error {
		return s.putWithRetry(ctx, i%fixedRateClients, existingKey(), value())
	})
}

// atFixedRate starts each put when it is due, whether or not earlier ones have returned, and
// counts its latency from then. So a stalled server delays many puts, but no put waits for
// another. After done is closed it waits for those in flight.
func atFixedRate(ctx context.Context, done <-chan struct{}, put func(ctx context.Context, i int) error) (measurement, error) {
	group, ctx := errgroup.WithContext(ctx)
	var all latencies
	for i, begin := 0, time.Now(); ; i++ {
		due := begin.Add(time.Duration(i) * putInterval)
		select {
		case <-time.After(time.Until(due)):
			group.Go(func() error {
				err := put(ctx, i)
				all.add(time.Since(due))
				return err
			})
		case <-done:
			err := group.Wait()
			return measurement{latencies: all.take()}, err
		case <-ctx.Done():
			return measurement{}, cmp.Or(group.Wait(), ctx.Err())
		}
	}
}

// putWithRetry retries while the cluster has no leader, so that this time counts as
// latency.
func (s *session) putWithRetry(ctx context.Context, worker int, key, value string) error {
	put := func() error {
		_, err := s.clientOf(worker).Put(ctx, key, value)
		return err
	}
	if put() == nil {
		return nil
	}
	return s.member.retry(ctx, put)
}

// minPutTime is long enough for a meaningful 99th percentile.
const minPutTime = 5 * time.Second

// putWhile puts at a fixed rate while do runs, and for minPutTime at least.
func (s *session) putWhile(ctx context.Context, do func(context.Context) error) (m measurement, err error) {
	minEnd := time.Now().Add(minPutTime)
	used, err := s.meterWhile(func() error {
		done := make(chan struct{})
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error {
			defer close(done)
			if err := do(ctx); err != nil {
				return err
			}
			return waitUntil(ctx, minEnd)
		})
		group.Go(func() (err error) {
			m, err = s.putAtFixedRate(ctx, done)
			return err
		})
		return group.Wait()
	})
	m.usage = used
	return m, err
}

func (m measurement) maxLatency() float64 { return milliseconds(slices.Max(m.latencies)) }
