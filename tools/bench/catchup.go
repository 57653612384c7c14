// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"syscall"
	"time"
)

// catchUpStats tell how long puts take while a member catches up after an outage.
type catchUpStats struct {
	Contender  string  `json:"contender"`
	CaughtUp   float64 `json:"caught_up_s"` // start to its first linearizable get
	MaxIdle    float64 `json:"put_longest_ms_before"`
	MaxCatchUp float64 `json:"put_longest_ms_meanwhile"`
	OtherCPU   float64 `json:"cpu_share_of_others"`
}

func (r catchUpStats) noise() float64    { return r.OtherCPU }
func (r catchUpStats) contender() string { return r.Contender }

const catchUpWorkload = "catch-up"

// The member misses more than cleat and etcd keep in their logs, in entries and in
// bytes, so that it needs a snapshot.
const (
	missedPuts  = 26_000
	missedValue = 16 << 10
	missedKeys  = 2_000 // updated in a loop
)

// catchUp measures a follower that catches up from a snapshot, and puts meanwhile.
func (b bench) catchUp(ctx context.Context, report *report) (err error) {
	report.CatchUps, err = measureRounds(b, catchUpWorkload, 1, func(c contender) (catchUpStats, error) {
		return b.measureCatchUp(ctx, c)
	})
	return err
}

func (b bench) measureCatchUp(ctx context.Context, c contender) (r catchUpStats, err error) {
	all, err := startCluster(ctx, c, b.root, 3)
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
	if _, err := s.waitSettled(ctx); err != nil {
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
	if err != nil {
		return r, err
	}
	r.Contender = c.name
	r.MaxIdle, r.MaxCatchUp, r.OtherCPU = before.maxLatency(), during.maxLatency(), during.otherCPU
	return r, nil
}

func (r *report) catchUpTable() table {
	note := fmt.Sprintf("One of three members has missed %s MB, more than the logs hold, and gets a snapshot. "+
		"Meanwhile 1,000 puts a second are sent over 10 connections, each when it is due. One round.", formatCount(missedPuts*missedValue/1e6))
	return sideBySide("Catch-up of a member", note, r.CatchUps, []row[catchUpStats]{
		{"start to first linearizable get", " s", 2, func(c catchUpStats) float64 { return c.CaughtUp }},
		{"longest put before", " ms", 0, func(c catchUpStats) float64 { return c.MaxIdle }},
		{"longest put meanwhile", " ms", 0, func(c catchUpStats) float64 { return c.MaxCatchUp }},
	})
}
