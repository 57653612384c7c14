// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
)

// stalledStats compare writes with and without a watcher of all keys whose client
// stops reading. Other watchers are served meanwhile.
type stalledStats struct {
	Contender  string  `json:"contender"`
	Events     int     `json:"events"`
	Watchers   int     `json:"watchers_of_single_keys"`
	Without    float64 `json:"events_per_s_without"`
	With       float64 `json:"events_per_s_with"`
	Ratio      float64 `json:"with_to_without"` // median of the ratios of all rounds
	CPUWithout float64 `json:"server_cpu_us_per_event_without"`
	CPUWith    float64 `json:"server_cpu_us_per_event_with"`
	// Growth of resident memory during the writes. Without the watcher it is the
	// cost of the keys.
	GrowthWithout float64 `json:"rss_growth_bytes_without"`
	GrowthWith    float64 `json:"rss_growth_bytes_with"`
	CatchUp       float64 `json:"catch_up_s"` // of the watcher, once it reads again
	OtherCPU      float64 `json:"cpu_share_of_others"`
}

const (
	stalledWorkload = "stalled"
	keyWatchers     = 10_000 // of one key each, which read all the time
)

// A writeRun is the result of writing all events once.
type writeRun struct{ rate, cpu, growth, otherCPU, catchUp float64 }

func (w writeRun) noise() float64 { return w.otherCPU }

// A pair is a run without the stalled watcher and one with it, close in time.
type pair struct{ without, with writeRun }

func (p pair) noise() float64 { return max(p.without.otherCPU, p.with.otherCPU) }

// stalled measures pairs of runs, each run on a fresh server. The order in a pair
// alternates.
func (b bench) stalled(ctx context.Context, report *report) error {
	if !b.workloadFilter.MatchString(stalledWorkload) {
		return nil
	}
	pairs := map[string][]pair{}
	for round := range b.rounds {
		for _, c := range b.mtlsContenders() {
			p, err := b.measurePair(ctx, c, round%2 == 1)
			if err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			pairs[c.name] = append(pairs[c.name], p)
			fmt.Fprintf(b.log, "round %d  stalled  %-10s  %+v\n", round+1, c.name, p)
		}
	}
	for _, c := range b.mtlsContenders() {
		report.Stalled = append(report.Stalled, summarizePairs(c.name, b.keys, pairs[c.name]))
	}
	return nil
}

func (b bench) measurePair(ctx context.Context, c contender, stalledFirst bool) (p pair, err error) {
	for _, watcher := range []bool{stalledFirst, !stalledFirst} {
		run, err := retryNoisy(b.quick, func() (writeRun, error) { return b.measureWriteRun(ctx, c, watcher) })
		if err != nil {
			return p, fmt.Errorf("write, stalled watcher %v: %w", watcher, err)
		}
		if watcher {
			p.with = run
			continue
		}
		p.without = run
	}
	return p, nil
}

func medianOf[T any](rounds []T, field func(T) float64) float64 {
	var values []float64
	for _, r := range rounds {
		values = append(values, field(r))
	}
	return median(values)
}

func summarizePairs(name string, events int, rounds []pair) stalledStats {
	rounds = withoutNoise(rounds)
	of := func(field func(pair) float64) float64 { return medianOf(rounds, field) }
	return stalledStats{Contender: name, Events: events, Watchers: keyWatchers,
		Without:       of(func(p pair) float64 { return p.without.rate }),
		With:          of(func(p pair) float64 { return p.with.rate }),
		Ratio:         of(func(p pair) float64 { return ratio(p.with.rate, p.without.rate) }),
		CPUWithout:    of(func(p pair) float64 { return p.without.cpu }),
		CPUWith:       of(func(p pair) float64 { return p.with.cpu }),
		GrowthWithout: of(func(p pair) float64 { return p.without.growth }),
		GrowthWith:    of(func(p pair) float64 { return p.with.growth }),
		CatchUp:       of(func(p pair) float64 { return p.with.catchUp }),
		OtherCPU:      of(pair.noise),
	}
}

// measureWriteRun writes all events, with a stalled watcher or without. The watcher
// must be able to read all of them afterwards; otherwise the server has dropped it,
// and the run measured nothing.
func (b bench) measureWriteRun(ctx context.Context, c contender, stalled bool) (run writeRun, err error) {
	all, err := startCluster(ctx, c, b.root, 1)
	if err != nil {
		return run, err
	}
	defer all.close()
	const writers = 8
	s, err := newSession(ctx, b.settings, all, writers)
	if err != nil {
		return run, err
	}
	defer s.close()
	reading, err := s.openWatchers(ctx, keyWatchers, keyAt)
	if err != nil {
		return run, err
	}
	defer func() { err = errors.Join(err, reading.close()) }()
	if !stalled {
		return b.writeAndDeliver(ctx, s, reading, writers)
	}
	w, err := openStalledWatcher(ctx, s.member)
	if err != nil {
		return run, err
	}
	defer w.conn.Close()
	if run, err = b.writeAndDeliver(ctx, s, reading, writers); err != nil {
		return run, err
	}
	start := time.Now()
	err = w.drain(b.keys)
	run.catchUp = time.Since(start).Seconds()
	return run, err
}

// writeAndDeliver writes all events and waits for their delivery. The rate counts
// until the last write, because the writers are what may slow down; CPU time counts
// until the last delivery.
func (b bench) writeAndDeliver(ctx context.Context, s *session, reading *watchers, writers int) (run writeRun, err error) {
	before, err := residentMemory(s.member.pid())
	if err != nil {
		return run, err
	}
	m, err := startMeter(s.member.pid())
	if err != nil {
		return run, err
	}
	group, within := errgroup.WithContext(ctx)
	group.Go(func() error { return reading.wait(within, b.keys, func(time.Time) {}) })
	group.Go(func() error {
		err := s.putKeys(within, writers, b.keys, func(i int) string { return keyAt(i % keyWatchers) })
		run.rate = float64(b.keys) / time.Since(m.start).Seconds()
		return err
	})
	if err := group.Wait(); err != nil {
		return run, err
	}
	used, err := m.stop()
	run.cpu = float64(used.cpu.Microseconds()) / float64(b.keys)
	run.growth, run.otherCPU = float64(used.memory-before), used.otherCPU
	return run, err
}

// A stalledWatcher watches all keys and does not read.
type stalledWatcher struct {
	conn   *grpc.ClientConn
	stream pb.Watch_WatchClient
}

// openStalledWatcher uses the smallest flow-control window of HTTP/2, so that the
// server's stream blocks after 64 KiB.
func openStalledWatcher(ctx context.Context, m *member) (*stalledWatcher, error) {
	const window = 65535
	conn, err := m.dial(grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window))
	if err != nil {
		return nil, err
	}
	stream, err := watchAll(ctx, conn)
	if err != nil {
		conn.Close()
		return nil, err
	}
	return &stalledWatcher{conn, stream}, nil
}

func watchAll(ctx context.Context, conn *grpc.ClientConn) (pb.Watch_WatchClient, error) {
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	everything := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: everything}}); err != nil {
		return nil, err
	}
	r, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	if !r.Created {
		return nil, errors.New("the server did not create the watcher")
	}
	return stream, nil
}

// drain reads n events and checks that they come in the order of their revisions.
func (w *stalledWatcher) drain(n int) error {
	var newest int64
	for n > 0 {
		r, err := w.stream.Recv()
		if err != nil {
			return fmt.Errorf("%d events are missing: %w", n, err)
		}
		if r.Canceled {
			return fmt.Errorf("%d events are missing: the server canceled the watch: %s", n, r.CancelReason)
		}
		for _, e := range r.Events {
			if e.Kv.ModRevision < newest {
				return fmt.Errorf("the event of revision %d came after that of %d", e.Kv.ModRevision, newest)
			}
			newest = e.Kv.ModRevision
		}
		n -= len(r.Events)
	}
	return nil
}
