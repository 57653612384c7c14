// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// pauseStats tell how long puts take while a server compacts and while it sends a
// snapshot.
type pauseStats struct {
	Contender string  `json:"contender"`
	Keys      int     `json:"keys"`
	Bytes     float64 `json:"snapshot_bytes"`
	Save      float64 `json:"save_s"`
	CPU       float64 `json:"server_cpu_s"`
	Memory    float64 `json:"rss_bytes_after"`
	P99Idle   float64 `json:"put_p99_ms_before"`
	P99       float64 `json:"put_p99_ms_meanwhile"`
	Ratio     float64 `json:"put_p99_meanwhile_to_before"`
	// Highest latency of a put.
	MaxIdle       float64 `json:"put_longest_ms_before"`
	MaxSave       float64 `json:"put_longest_ms_during_save"`
	Compaction    float64 `json:"compaction_s"`
	MaxCompaction float64 `json:"put_longest_ms_during_compaction"`
	OtherCPU      float64 `json:"cpu_share_of_others"` // during the save
}

func (p pauseStats) noise() float64 { return p.OtherCPU }

const pauseWorkload = "pauses"

// minPutTime is long enough for a meaningful 99th percentile.
const minPutTime = 5 * time.Second

// pauses loads a million keys into one server of each contender, and measures these
// servers in all rounds.
func (b bench) pauses(ctx context.Context, report *report) error {
	if !b.workloadFilter.MatchString(pauseWorkload) {
		return nil
	}
	sessions := map[string]*session{}
	for _, c := range b.dataContenders() {
		all, err := startCluster(ctx, c, b.root, 1)
		if err != nil {
			return err
		}
		defer all.close()
		s, err := newSession(ctx, b.settings, all, fixedRateClients)
		if err != nil {
			return err
		}
		defer s.close()
		if err := s.putKeys(ctx, 8, b.keys, keyAt); err != nil {
			return fmt.Errorf("%s: load: %w", c.name, err)
		}
		sessions[c.name] = s
	}
	var err error
	report.Pauses, err = measureRounds(b, pauseWorkload, b.dataContenders(), func(c contender) (pauseStats, error) {
		return retryNoisy(b.quick, func() (pauseStats, error) { return b.measurePauses(ctx, sessions[c.name]) })
	})
	return err
}

// measurePauses updates a tenth of the keys, so that there is history to compact. Then
// it puts at a fixed rate: first alone, then during a compaction, then during a
// snapshot.
func (b bench) measurePauses(ctx context.Context, s *session) (p pauseStats, err error) {
	if err := s.putKeys(ctx, 8, b.keys/10, keyAt); err != nil {
		return p, err
	}
	if _, _, err := waitSettled(ctx, b.settleTimeout, func() (int64, error) { return bytesWritten(s.member.pid()) }); err != nil {
		return p, err
	}
	before, err := s.putWhile(ctx, func(context.Context) error { return nil })
	if err != nil {
		return p, err
	}
	compacted, err := s.putWhile(ctx, func(ctx context.Context) error {
		start := time.Now()
		err := s.compact(ctx)
		p.Compaction = time.Since(start).Seconds()
		return err
	})
	if err != nil {
		return p, fmt.Errorf("compact: %w", err)
	}
	saved, err := s.putWhile(ctx, func(ctx context.Context) (err error) {
		start := time.Now()
		p.Bytes, err = readSnapshot(ctx, s)
		p.Save = time.Since(start).Seconds()
		return err
	})
	if err != nil {
		return p, fmt.Errorf("save a snapshot: %w", err)
	}
	p.Contender, p.Keys = s.member.name, b.keys
	p.P99Idle, p.P99 = before.stats().P99, saved.stats().P99
	p.Ratio = ratio(p.P99, p.P99Idle)
	p.MaxIdle, p.MaxCompaction, p.MaxSave = before.maxLatency(), compacted.maxLatency(), saved.maxLatency()
	p.CPU, p.Memory, p.OtherCPU = saved.cpu.Seconds(), float64(saved.memory), saved.otherCPU
	return p, nil
}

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

// compact removes all history. Whether it returns only when the disk is done depends
// on the server.
func (s *session) compact(ctx context.Context) error {
	r, err := s.clients[0].Get(ctx, "ready")
	if err != nil {
		return err
	}
	_, err = s.clients[0].Compact(ctx, r.Header.Revision, clientv3.WithCompactPhysical())
	return err
}

// readSnapshot discards what it reads, so that only the server uses the disk.
func readSnapshot(ctx context.Context, s *session) (float64, error) {
	r, err := s.clients[0].Snapshot(ctx)
	if err != nil {
		return 0, err
	}
	defer r.Close()
	n, err := io.Copy(io.Discard, r)
	return float64(n), err
}

// catchUpStats tell how long puts take while a member catches up after an outage.
type catchUpStats struct {
	Contender  string  `json:"contender"`
	Missed     int     `json:"missed_bytes"`
	CaughtUp   float64 `json:"caught_up_s"` // start to its first linearizable get
	MaxIdle    float64 `json:"put_longest_ms_before"`
	MaxCatchUp float64 `json:"put_longest_ms_meanwhile"`
	OtherCPU   float64 `json:"cpu_share_of_others"`
}

func (r catchUpStats) noise() float64 { return r.OtherCPU }

const catchUpWorkload = "return"

// The member misses more than cleat and etcd keep in their logs, in entries and in
// bytes, so that it needs a snapshot.
const (
	missedPuts  = 26_000
	missedValue = 16 << 10
	missedKeys  = 2_000 // updated round and round
)

// catchUps measures puts while a follower catches up from a snapshot.
func (b bench) catchUps(ctx context.Context, report *report) error {
	if b.members < 3 || !b.workloadFilter.MatchString(catchUpWorkload) {
		return nil
	}
	var err error
	report.CatchUps, err = measureRounds(b, catchUpWorkload, b.dataContenders(), func(c contender) (catchUpStats, error) {
		return retryNoisy(b.quick, func() (catchUpStats, error) { return b.measureCatchUp(ctx, c) })
	})
	return err
}

func (b bench) measureCatchUp(ctx context.Context, c contender) (r catchUpStats, err error) {
	all, err := startCluster(ctx, c, b.root, b.members)
	if err != nil {
		return r, err
	}
	defer all.close()
	follower := all[len(all)-1]
	s, err := newSession(ctx, b.settings, all[:len(all)-1], connections)
	if err != nil {
		return r, err
	}
	defer s.close()
	if err := follower.stop(syscall.SIGTERM); err != nil {
		return r, err
	}
	name := func(i int) string { return keyAt(getKeys + i%missedKeys) }
	if err := s.putIndividually(ctx, connections, missedPuts, missedValue, name); err != nil {
		return r, err
	}
	written := func() (int64, error) { return sum(s.cluster.pids(), bytesWritten) }
	if _, _, err := waitSettled(ctx, b.settleTimeout, written); err != nil {
		return r, err
	}
	before, err := s.putWhile(ctx, func(context.Context) error { return nil })
	if err != nil {
		return r, err
	}
	during, err := s.putWhile(ctx, func(ctx context.Context) error {
		start := time.Now()
		if err := follower.start(); err != nil {
			return err
		}
		err := follower.waitReady(ctx)
		r.CaughtUp = time.Since(start).Seconds()
		return err
	})
	r.Contender, r.Missed = c.name, missedPuts*missedValue
	r.MaxIdle, r.MaxCatchUp, r.OtherCPU = before.maxLatency(), during.maxLatency(), during.otherCPU
	return r, err
}
