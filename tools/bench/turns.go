// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

// The speed of a virtual machine changes within seconds, most of all for a lone client,
// whose requests each wake several threads. So its contenders run side by side and are
// measured in short turns. Heavier workloads are not: one contender's flushes and
// compactions would go on during the turn of the next.
const (
	turnWindow = 200 * time.Millisecond
	turnWarmup = 25 * time.Millisecond
)

var loneClient = regexp.MustCompile(`, 1 client\b`)

func (sc scenario) takesTurns() bool {
	return !slices.ContainsFunc(sc.workloads, func(w workload) bool { return !loneClient.MatchString(w.name) })
}

// runInTurns runs one round of a scenario for all contenders.
func (b bench) runInTurns(ctx context.Context, sc scenario, contenders []contender, round int, report *report) error {
	var sessions []*session
	for _, c := range contenders {
		all, err := startCluster(ctx, c, b.root, sc.members)
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		defer all.close()
		s, err := newSession(ctx, b.settings, all, sc.connections)
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		defer s.close()
		sessions = append(sessions, s)
	}
	var preparing errgroup.Group // at the same time, so that none is idle for long
	for _, s := range sessions {
		preparing.Go(func() error { return s.prepare(ctx, sc) })
	}
	if err := preparing.Wait(); err != nil {
		return err
	}
	for _, w := range sc.workloads {
		totals, err := b.measureInTurns(ctx, sessions, w)
		if err != nil {
			return err
		}
		for i, s := range sessions {
			b.record(s, w, totals[i].stats(), round, report)
		}
	}
	return nil
}

// measureInTurns divides the window into turns, and returns their sum for each session.
func (b bench) measureInTurns(ctx context.Context, sessions []*session, w workload) ([]measurement, error) {
	turns := max(1, b.window/turnWindow)
	totals := make([]measurement, len(sessions))
	for turn := range turns {
		for i, s := range sessions {
			short := *s
			short.window = b.window / turns
			if turn > 0 {
				short.warmup = turnWarmup
			}
			m, err := w.run(ctx, &short)
			if err != nil {
				return nil, fmt.Errorf("%s: %s: %w", s.member.name, w.name, err)
			}
			total := &totals[i]
			total.latencies = append(total.latencies, m.latencies...)
			total.untimed += m.untimed
			total.elapsed += m.elapsed
			total.cpu += m.cpu
			total.clientCPU += m.clientCPU
			total.otherCPU += m.otherCPU / float64(turns)
			total.memory = m.memory
		}
	}
	return totals, nil
}
