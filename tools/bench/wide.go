// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

// The wide run times every feature through every interface, with one client.
//
//	fixture  data of a size, loaded into fresh servers at that size and at ten times it
//	feature  one operation on that data, which checks its response
//	route    an interface of cleat, and its counterpart in etcd
//	target   one store as a route reaches it
//
// A row of the table is one feature through one route.

// A step prepares or performs an operation.
type step func(context.Context, *target) error

type fixture struct {
	name     string
	size     int // the usual one; 0 if the features have none
	load     step
	features []feature // in this order, so those that change the data come last
}

type feature struct {
	name   string
	need   float64 // the growth that the job needs at ten times the size
	routes []route
	run    step

	writes bool // each round waits until the servers are idle
	setup  step // runs once, untimed; what it opens stays open for all rounds
	before step // runs untimed before each operation
}

// Values of need.
const (
	constant = 1
	linear   = 10
)

func reading(name string, need float64, routes []route, run step) feature {
	return feature{name: name, need: need, routes: routes, run: run}
}

func writing(name string, need float64, routes []route, run step) feature {
	return feature{name: name, need: need, routes: routes, run: run, writes: true}
}

func (f feature) withSetup(setup step) feature {
	f.setup = setup
	return f
}

func (f feature) eachAfter(before step) feature {
	f.before = before
	return f
}

// steps runs steps in order.
func steps(all ...step) step {
	return func(ctx context.Context, t *target) error {
		for _, each := range all {
			if err := each(ctx, t); err != nil {
				return err
			}
		}
		return nil
	}
}

// expect returns the error of a request, or else one if its response has the wrong number of something.
func expect[N int | int64](err error, what string, got N, want int) error {
	if err == nil && int(got) != want {
		return fmt.Errorf("got %d %s, want %d", got, what, want)
	}
	return err
}

// confirm returns the error of a request, or else one if a claim about its response is false.
func confirm(err error, claim string, holds bool) error {
	if err == nil && !holds {
		return fmt.Errorf("it is not true that %s", claim)
	}
	return err
}

// forEach calls do for 0 to n-1, with enough concurrency for the server to batch writes.
func forEach(n int, do func(i int) error) error {
	var group errgroup.Group
	group.SetLimit(32)
	for i := range n {
		group.Go(func() error { return do(i) })
	}
	return group.Wait()
}

const (
	wideRounds = 5
	wideWindow = 30 * time.Millisecond

	// A row ends early when its turns have taken roundLimit for each of the planned rounds.
	roundLimit = 200 * time.Millisecond

	// Servers are idle if they use less than idleShare of a core for a whole time span.
	idleShare    = 0.03
	settleSpan   = 110 * time.Millisecond // etcd defers its commits to bbolt for 100 ms
	loadedSpan   = time.Second            // after a load; it also measures the idle share
	widePatience = 2 * time.Minute        // for a row, and for each wait for a server
)

// A wideJob is a row with the feature and the route that it measures.
type wideJob struct {
	feature
	route
	row wideRow
}

// wide measures the rows that -run selects. A row that fails does not stop the others.
func (b bench) wide(ctx context.Context, report *report) (failures error) {
	for _, f := range fixtures() {
		if b.quick {
			f.size /= 10
		}
		if jobs := b.jobsOf(f); len(jobs) > 0 && ctx.Err() == nil {
			failures = errors.Join(failures, b.measureFixture(ctx, f, jobs, report))
		}
	}
	return failures
}

func (b bench) jobsOf(f fixture) (jobs []wideJob) {
	for _, each := range f.features {
		for _, r := range each.routes {
			row := wideRow{Feature: f.name + ": " + each.name, Interface: r.name, Size: f.size, Need: each.need}
			if b.workloadFilter.MatchString(row.name()) {
				jobs = append(jobs, wideJob{each, r, row})
			}
		}
	}
	return jobs
}

func (b bench) measureFixture(ctx context.Context, f fixture, jobs []wideJob, report *report) (failures error) {
	var sites []*site
	var opening errgroup.Group
	for _, size := range slices.Compact([]int{f.size, 10 * f.size}) {
		s := &site{bench: b, size: size, stores: map[string]*store{}, targets: map[*access]*target{}, idle: map[*member]float64{}}
		defer s.close()
		sites = append(sites, s)
		opening.Go(func() error { return s.open(ctx, f, jobs) })
	}
	if err := opening.Wait(); err != nil {
		return fmt.Errorf("%s: %w", f.name, err)
	}
	for _, job := range jobs {
		start := time.Now()
		if err := b.measureRow(ctx, sites, &job); err != nil {
			failures = errors.Join(failures, fmt.Errorf("%s: %w", job.row.name(), err))
			if ctx.Err() != nil {
				break
			}
			continue
		}
		report.Wide = append(report.Wide, job.row)
		fmt.Fprintf(b.log, "%-62s score %5.2f  cleat %.0f µs  etcd %.0f µs  in %.1f s\n",
			job.row.name(), job.row.score(), job.row.Cleat, job.row.Etcd, time.Since(start).Seconds())
	}
	return failures
}

// measureRow lets both stores at both sizes take turns, because the speed of a virtual machine
// changes within seconds. A figure is the median of the rounds, because one garbage collection
// or flush can cost more than a whole turn.
func (b bench) measureRow(ctx context.Context, sites []*site, job *wideJob) error {
	ctx, cancel := context.WithTimeout(ctx, widePatience)
	defer cancel()
	var all targets
	var figures []*float64
	for i, s := range sites {
		all, figures = append(all, s.targets[job.cleat]), append(figures, &job.row.Cleat[i])
		if job.etcd != nil {
			all, figures = append(all, s.targets[job.etcd]), append(figures, &job.row.Etcd[i])
		}
	}
	if err := all.prepare(ctx, job.setup); err != nil {
		return err
	}
	samples := make([][]float64, len(all))
	for round, left := 0, time.Duration(b.rounds)*roundLimit; round < b.rounds && left > 0; round++ {
		if err := all.prepare(ctx, job.before); err != nil {
			return err
		}
		start := time.Now()
		costs, err := all.round(ctx, job.feature)
		if err != nil {
			return err
		}
		left -= time.Since(start)
		for i, cost := range costs {
			samples[i] = append(samples[i], cost)
			*figures[i] = median(samples[i])
		}
	}
	return nil
}

// targets are those of one row. They share no server.
type targets []*target

// prepare runs an untimed step, if there is one, and waits for its background work.
func (all targets) prepare(ctx context.Context, do step) error {
	if do == nil {
		return nil
	}
	for _, t := range all {
		if err := do(ctx, t); err != nil {
			return fmt.Errorf("prepare %s: %w", t, err)
		}
	}
	return all.settle(ctx)
}

func (all targets) settle(ctx context.Context) error {
	var servers cluster
	for _, t := range all {
		servers = append(servers, t.servers...)
	}
	return errorOf(settle(ctx, settleSpan, servers))
}

// round gives each target a turn, and returns the CPU time of one operation of each in
// microseconds. The clocks run until the round ends, so that deferred work counts.
func (all targets) round(ctx context.Context, f feature) (costs []float64, err error) {
	turns := make([]turn, len(all))
	for i, t := range all {
		turns[i], err = t.takeTurn(ctx, f)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", t, err)
		}
	}
	if f.writes {
		if err := all.settle(ctx); err != nil {
			return nil, err
		}
	}
	for i, t := range all {
		cost, err := t.costOf(turns[i])
		if err != nil {
			return nil, err
		}
		costs = append(costs, cost)
	}
	return costs, nil
}

// A turn is some operations, and the clocks before them.
type turn struct {
	start      time.Time
	cpu        time.Duration
	operations int
}

// takeTurn repeats an operation for the window, unless each one needs a preparation.
func (t *target) takeTurn(ctx context.Context, f feature) (turn, error) {
	cpu, err := t.cpuTime()
	u := turn{start: time.Now(), cpu: cpu}
	for ; err == nil && (u.operations == 0 || f.before == nil && time.Since(u.start) < t.window); u.operations++ {
		err = f.run(ctx, t)
	}
	return u, err
}

// costOf subtracts what the servers would have used without requests.
func (t *target) costOf(u turn) (float64, error) {
	cpu, err := t.cpuTime()
	used, idle := float64(cpu-u.cpu), 0.0
	for _, m := range t.servers {
		idle += t.idle[m] * float64(time.Since(u.start))
	}
	// The idle time is an estimate, so it must not cancel the measurement.
	return (used - min(idle, used/2)) / float64(u.operations) / float64(time.Microsecond), err
}

func (t *target) String() string { return fmt.Sprintf("%s of size %d", t.member.name, t.size) }

// cpuTime returns what the servers and the finished commands of a target have used.
func (t *target) cpuTime() (time.Duration, error) {
	used, err := sum(t.servers.pids(), cpuTime)
	return used + t.spent, err
}

// settle waits until each server is idle for a time span, and returns the share of a core
// that each has used in it.
func settle(ctx context.Context, span time.Duration, servers cluster) ([]float64, error) {
	ctx, cancel := context.WithTimeout(ctx, widePatience)
	defer cancel()
	for {
		start, shares := time.Now(), make([]float64, len(servers))
		add := func(sign float64) error {
			for i, m := range servers {
				used, err := cpuTime(m.pid())
				if err != nil {
					return err
				}
				shares[i] += sign * float64(used) / float64(span)
			}
			return nil
		}
		if err := errors.Join(add(-1), waitUntil(ctx, start.Add(span)), add(+1)); err != nil {
			return nil, fmt.Errorf("wait for idle servers: %w", err)
		}
		if slices.Max(shares) < idleShare {
			return shares, nil
		}
	}
}
