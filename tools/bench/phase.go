// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
)

// A cost is what the members used for one phase of a workload, with the background work
// that followed it.
type cost struct {
	usage
	seconds float64 // without the background work
	written int64   // bytes, to disk
	peak    memory
	last    memory // before the background work
}

func (c cost) microsecondsPer(operations int) float64 {
	return float64(c.cpu.Microseconds()) / float64(operations)
}

// costOf runs a phase and waits until the members are idle.
func (s *session) costOf(ctx context.Context, do func(context.Context) error) (c cost, err error) {
	before, err := sum(s.cluster.pids(), bytesWritten)
	if err != nil {
		return c, err
	}
	sample := func() (err error) {
		c.last, err = residentMemory(s.cluster.pids()...)
		c.peak = c.peak.max(c.last)
		return err
	}
	c.usage, err = s.meterWhile(func() error {
		if err := pollWhile(ctx, 50*time.Millisecond, sample, timed(&c.seconds, do)); err != nil {
			return err
		}
		if err := sample(); err != nil {
			return err
		}
		return s.waitIdle(ctx)
	})
	if err != nil {
		return c, err
	}
	after, err := sum(s.cluster.pids(), bytesWritten)
	c.written = after - before
	return c, err
}

// pollWhile calls poll at once, and then in every interval while do runs.
func pollWhile(ctx context.Context, interval time.Duration, poll func() error, do func(context.Context) error) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		defer stop()
		return do(ctx)
	})
	group.Go(func() error {
		for {
			if err := poll(); err != nil || waitUntil(ctx, time.Now().Add(interval)) != nil {
				return err
			}
		}
	})
	return group.Wait()
}

// Members are idle when they use at most idleCPU and write at most idleBytes in idleTime.
const (
	idleTime  = 1500 * time.Millisecond
	idleCPU   = 3 * tick
	idleBytes = 64 << 10
)

// waitIdle differs from waitSettled in that it also waits for work that writes nothing,
// such as the scan of a compaction. It fails after readyTimeout.
func (s *session) waitIdle(ctx context.Context) error {
	return s.member.retry(ctx, func() error {
		before, err := sum(s.cluster.pids(), bytesWritten)
		if err != nil {
			return err
		}
		used, err := s.meterWhile(func() error { return waitUntil(ctx, time.Now().Add(idleTime)) })
		if err != nil {
			return err
		}
		after, err := sum(s.cluster.pids(), bytesWritten)
		if err == nil && (used.cpu > idleCPU || after-before > idleBytes) {
			return fmt.Errorf("%s is not idle: it used %v of CPU time and wrote %d bytes in %v", s.member.name, used.cpu, after-before, idleTime)
		}
		return err
	})
}
