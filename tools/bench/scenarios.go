// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// A scenario runs workloads one after another on a fresh cluster.
type scenario struct {
	connections int
	floor       bool // whether the floor answers these requests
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

// scenarios returns those of the selected mode.
func (s settings) scenarios() []scenario {
	switch {
	case s.members > 1:
		return clusterScenarios()
	case s.mode == "scale":
		return s.axes.scenarios()
	case s.mode == "layers":
		return append(memberScenarios(s.leases), axes{Values: aimedAxes.Values}.scenarios()...)
	case s.mode == "aims":
		return slices.Concat(aimedClusterScenarios(), memberScenarios(s.leases), aimedAxes.scenarios())
	}
	return memberScenarios(s.leases)
}

// memberScenarios are for clusters of one member.
func memberScenarios(leases int) []scenario {
	empty := func(context.Context, *session) error { return nil }
	small := func(ctx context.Context, s *session) error { return s.putKeys(ctx, 4, getKeys, keyAt) }
	ranged := func(ctx context.Context, s *session) error { return s.putKeys(ctx, 4, rangeKeys, rangeKey) }
	return []scenario{
		{connections, true, after(puts(1)), []workload{
			{"put, 1 client", "puts", puts(1)},
		}},
		{connections, true, after(puts(1000)), []workload{
			{"put, 1,000 clients", "puts", puts(1000)},
		}},
		{connections, true, unless(floorTLS, small), []workload{
			{"get linearizable, 1 client", "gets", gets(1)},
			{"get linearizable, 1,000 clients", "gets", gets(1000)},
			{"get serializable, 1,000 clients", "gets", gets(1000, serializable)},
			{"mixed, 80 % gets, 20 % puts, 1,000 clients", "calls", mixed(1000)},
		}},
		{10, true, unless(floorTLS, ranged), []workload{
			{"range 10,000 keys", "ranges", ranges},
			{"range 10,000 keys, undecoded", "ranges", undecodedRange},
			{"range 10,000 keys by 500", "ranges", pagedRanges},
			{"range 10,000 keys by 500, undecoded", "ranges", undecodedPages},
		}},
		{connections, true, unless(floorTLS, small), []workload{
			{"txn compare + put, 1,000 clients", "txns", txns(1000)},
		}},
		{connections, true, empty, []workload{
			{"delete, 1,000 clients", "deletes", deletes(1000)},
		}},
		{connections, false, empty, []workload{
			{"watch 1 key, 100 watchers, each event", "events", fanOutEach},
			{"watch 1 key, 100 watchers, last event", "puts", fanOutLast},
		}},
		{connections, false, empty, []workload{
			{"watch 10,000 keys, 10,000 watchers", "events", manyWatchers},
		}},
		{1, false, empty, []workload{
			{"watch 1 prefix, 1,000 watchers", "events", prefixEvents},
		}},
		{connections, true, empty, []workload{
			{"watch 10 keys, 100 watchers, 5,000 events/s", "events", steadyEvents},
		}},
		{connections, false, empty, []workload{
			{"lease grant, 1,000 clients", "grants", grants(1000)},
			{"lease keep-alive, " + formatCount(float64(leases)) + " leases", "renewals", keepAlives(leases)},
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

// sustained measures a workload for longer. The members of a cluster merge their files
// at the same moment, about every 15 seconds: one window would see nothing else, or none
// of it.
func sustained(run runFunc) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		longer := *s
		longer.window *= sustainedWindows
		return run(ctx, &longer)
	}
}

// unless skips the preparation for one contender.
func unless(name string, prepare func(context.Context, *session) error) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		if s.member.name == name {
			return nil
		}
		return prepare(ctx, s)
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
	if !sc.floor {
		contenders = b.dataContenders()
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

// measureRounds measures each contender in each round and returns the medians, one
// for each contender.
func measureRounds[T noisy](b bench, name string, contenders []contender, measure func(contender) (T, error)) ([]T, error) {
	rounds := make([][]T, len(contenders))
	for round := range b.rounds {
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

// dataContenders leaves out the floor, which stores nothing.
func (b bench) dataContenders() []contender {
	return slices.DeleteFunc(slices.Clone(b.contenders), func(c contender) bool { return c.name == floorTLS })
}

// mtlsContenders are cleat and etcd over mutual TLS, all that the longest workloads
// compare.
func (b bench) mtlsContenders() []contender {
	return slices.DeleteFunc(slices.Clone(b.contenders), func(c contender) bool {
		return c.name != cleatTLS && c.name != etcdTLS
	})
}

func (b bench) selected(all []workload) (some []workload) {
	for _, w := range all {
		if b.workloadFilter.MatchString(w.name) && (b.mode != "aims" || hasAim(w.name)) {
			some = append(some, w)
		}
	}
	return some
}

func (b bench) runScenario(ctx context.Context, sc scenario, c contender, round int, report *report) error {
	all, err := startCluster(ctx, c, b.root, max(b.members, 1))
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

// clusterScenarios spread clients over all members. A single client is connected to
// the leader, or to a follower, which forwards writes and asks for read indexes.
func clusterScenarios() []scenario {
	empty := func(context.Context, *session) error { return nil }
	small := func(ctx context.Context, s *session) error { return s.putKeys(ctx, 4, getKeys, keyAt) }
	return []scenario{
		{clusterConnections, true, empty, []workload{
			{"put, 1 client at the leader", "puts", puts(1)},
			{"put, 1 client at a follower", "puts", atFollower(puts(1))},
			{"put + get, 1 client at a follower", "pairs", atFollower(readYourWrites)},
		}},
		{clusterConnections, true, after(puts(1000)), []workload{
			{"put, 1,000 clients", "puts", sustained(puts(1000))},
		}},
		{clusterConnections, false, small, []workload{
			{"get linearizable, 1 client at the leader", "gets", gets(1)},
			{"get linearizable, 1 client at a follower", "gets", atFollower(gets(1))},
			{"get linearizable, 1,000 clients", "gets", gets(1000)},
			{"get serializable, 1,000 clients", "gets", gets(1000, serializable)},
		}},
		{3, false, empty, []workload{
			{"idle, 1 second", "seconds", idle},
		}},
	}
}

// atFollower runs a workload with one connection, to a follower.
func atFollower(run runFunc) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		follower := *s
		follower.clients = s.clients[1:2]
		return run(ctx, &follower)
	}
}

// readYourWrites puts a key and gets it: the value must be the one just written.
func readYourWrites(ctx context.Context, s *session) (measurement, error) {
	return s.generate(ctx, 1, closedLoop(func(ctx context.Context, worker int) error {
		k, v := randomKey(), value()
		if _, err := s.clientOf(worker).Put(ctx, k, v); err != nil {
			return err
		}
		r, err := s.clientOf(worker).Get(ctx, k)
		if err == nil && (len(r.Kvs) != 1 || string(r.Kvs[0].Value) != v) {
			return fmt.Errorf("a client did not read its own write: %d keys", len(r.Kvs))
		}
		return err
	}))
}

// idle sends no requests. It counts seconds as operations, so that CPU time per
// operation is that of a second.
func idle(ctx context.Context, s *session) (measurement, error) {
	from := time.Now().Add(s.warmup)
	p, err := s.meterWindow(ctx, from, from.Add(s.window))
	for range max(1, int(p.elapsed.Round(time.Second)/time.Second)) {
		p.latencies = append(p.latencies, time.Second)
	}
	return p, err
}
