// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
)

// A scenario runs workloads one after another on a fresh cluster.
type scenario struct {
	members     int
	connections int
	plaintext   bool // whether etcd is also measured without TLS
	prepare     func(context.Context, *session) error
	workloads   []workload
}

// A workload is what clients do during one measurement. Its unit names the
// operations that are counted.
type workload struct {
	name, unit string
	run        runFunc
}

type runFunc func(context.Context, *session) (measurement, error)

const (
	connections        = 100 // 1,000 clients share them
	clusterConnections = 99  // the same number to each of three members
)

// scenarios are the rows of the main table. In a cluster, clients are spread over all
// members.
func scenarios() []scenario {
	empty := func(context.Context, *session) error { return nil }
	small := func(ctx context.Context, s *session) error { return s.putKeys(ctx, 4, getKeys, keyAt) }
	return []scenario{
		{1, connections, true, after(puts(1000)), []workload{
			{"put, 1,000 clients", "puts", puts(1000)},
		}},
		{1, connections, true, small, []workload{
			{"get linearizable, 1,000 clients", "gets", gets(1000)},
		}},
		{1, connections, false, small, []workload{
			{"txn compare + put, 1,000 clients", "txns", txns(1000)},
		}},
		{1, connections, false, after(puts(1)), []workload{
			{"put, 1 client", "puts", puts(1)},
		}},
		{1, 1, false, empty, []workload{
			{"watch 1 prefix, 1,000 watchers", "events", prefixEvents},
		}},
		{1, connections, false, empty, []workload{
			{"lease keep-alive, 10,000 leases", "renewals", keepAlives(10_000)},
		}},
		{3, clusterConnections, false, after(puts(1000)), []workload{
			{"3 members: put, 1,000 clients", "puts", sustained(puts(1000))},
		}},
		{3, clusterConnections, false, small, []workload{
			{"3 members: get linearizable, 1,000 clients", "gets", gets(1000)},
		}},
	}
}

// after lets a workload run for a while before others are measured. In their first ten
// seconds of work, members take memory from the operating system, which costs up to a
// fifth of the CPU time.
func after(run runFunc) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		longer := *s
		longer.window = 20 * s.warmup
		_, err := run(ctx, &longer)
		return err
	}
}

// sustainedWindows is how many windows a sustained workload is measured for.
const sustainedWindows = 8

// sustained measures a workload for longer. The members of a cluster run Pebble
// compactions at the same moment, about every 15 seconds: one window would see nothing
// else, or none of them.
func sustained(run runFunc) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		longer := *s
		longer.window *= sustainedWindows
		return run(ctx, &longer)
	}
}

// runScenarios alternates between contenders in each round, so that the
// compared measurements are close in time.
func (b bench) runScenarios(ctx context.Context, all []scenario, report *report) error {
	for _, sc := range all {
		sc.workloads = b.selected(sc.workloads)
		if len(sc.workloads) == 0 {
			continue
		}
		for round := range b.rounds {
			if err := b.runRound(ctx, sc, round, report); err != nil {
				return err
			}
		}
	}
	return nil
}

func (b bench) runRound(ctx context.Context, sc scenario, round int, report *report) error {
	contenders := b.contenders
	if !sc.plaintext {
		contenders = b.mtlsContenders()
	}
	if len(contenders) > 1 && sc.takesTurns() {
		return b.runInTurns(ctx, sc, contenders, round, report)
	}
	for _, c := range contenders {
		if err := b.runScenario(ctx, sc, c, round, report); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	return nil
}

// measureRounds measures cleat and etcd over mutual TLS count times, and returns the
// medians of each. It returns none if -run excludes the name.
func measureRounds[T noisy](b bench, name string, count int, measure func(contender) (T, error)) ([]T, error) {
	if !b.workloadFilter.MatchString(name) {
		return nil, nil
	}
	contenders := b.mtlsContenders()
	rounds := make([][]T, len(contenders))
	for round := range count {
		for i, c := range contenders {
			got, err := measure(c)
			if err != nil {
				return nil, fmt.Errorf("%s: %s: %w", c.name, name, err)
			}
			rounds[i] = append(rounds[i], got)
			fmt.Fprintf(b.log, "round %d  %s  %-10s  %+v\n", round+1, name, c.name, got)
		}
	}
	var results []T
	for _, r := range rounds {
		results = append(results, medians(withoutNoise(r)))
	}
	return results, nil
}

// mtlsContenders are cleat and etcd over mutual TLS.
func (b bench) mtlsContenders() []contender {
	return slices.DeleteFunc(slices.Clone(b.contenders), func(c contender) bool {
		return c.name != cleatTLS && c.name != etcdTLS
	})
}

func (b bench) selected(all []workload) (some []workload) {
	for _, w := range all {
		if b.workloadFilter.MatchString(w.name) {
			some = append(some, w)
		}
	}
	return some
}

func (b bench) runScenario(ctx context.Context, sc scenario, c contender, round int, report *report) error {
	all, err := startCluster(ctx, c, b.root, sc.members)
	if err != nil {
		return err
	}
	defer all.close()
	s, err := newSession(ctx, b.settings, all, sc.connections)
	if err != nil {
		return err
	}
	defer s.close()
	if err := s.prepare(ctx, sc); err != nil {
		return err
	}
	for _, w := range sc.workloads {
		if err := b.measure(ctx, s, w, round, report); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) prepare(ctx context.Context, sc scenario) error {
	if err := sc.prepare(ctx, s); err != nil {
		return fmt.Errorf("prepare: %w", err)
	}
	if err := s.waitApplied(ctx); err != nil {
		return fmt.Errorf("prepare: %w", err)
	}
	return nil
}

// measure runs a workload and adds its result to the report.
func (b bench) measure(ctx context.Context, s *session, w workload, round int, report *report) error {
	got, err := retryNoisy(b.quick, func() (stats, error) {
		m, err := w.run(ctx, s)
		return m.stats(), err
	})
	if err != nil {
		return fmt.Errorf("%s: %w", w.name, err)
	}
	b.record(s, w, got, round, report)
	return nil
}

func (b bench) record(s *session, w workload, got stats, round int, report *report) {
	report.add(w, s.member.name, got)
	fmt.Fprintf(b.log, "round %d  %-43s %-10s %9.0f/s  p50 %7.2f ms  p99 %7.2f ms  CPU %8.1f µs/op  other CPU %2.0f %%\n",
		round+1, w.name, s.member.name, got.Throughput, got.P50, got.P99, got.CPU, 100*got.OtherCPU)
}
