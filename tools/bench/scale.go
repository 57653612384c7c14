// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// The axes of -scale.
const (
	axisKeys        = "keys"
	axisConnections = "connections"
	axisWatchers    = "watchers"
	axisValues      = "bytes a value"
)

// axes hold the values to measure on each axis.
type axes struct {
	Keys        []int `json:"keys"`
	Connections []int `json:"connections"`
	Watchers    []int `json:"watchers"`
	Values      []int `json:"bytes_a_value"`
}

// A point is one operation at one value of an axis.
type point struct {
	Axis, Op string
	At       int
}

// name is the name of the point's workload. Plots find its result by it.
func (s point) name() string {
	axis := s.Axis
	if s.At == 1 {
		axis = strings.TrimSuffix(axis, "s")
	}
	return fmt.Sprintf("%s, %s %s", s.Op, formatInt(s.At), axis)
}

func (s point) workload(run runFunc) workload {
	return workload{s.name(), s.Op + "s", run}
}

func formatInt(n int) string {
	if n < 100 {
		return strconv.Itoa(n)
	}
	return formatCount(float64(n))
}

// points are in the order in which they are measured.
func (a axes) points() (all []point) {
	add := func(axis string, values []int, ops ...string) {
		for _, n := range values {
			for _, op := range ops {
				all = append(all, point{axis, op, n})
			}
		}
	}
	add(axisKeys, a.Keys, "put", "get", "start")
	add(axisConnections, a.Connections, "put", "get")
	add(axisWatchers, a.Watchers, "put")
	add(axisValues, a.Values, "put", "get")
	return all
}

// scenarios returns one for each value of each axis.
func (a axes) scenarios() (all []scenario) {
	for _, n := range a.Keys {
		all = append(all, keyScenario(n))
	}
	return append(all, a.otherScenarios()...)
}

// keyScenario is for a member with n keys. The workload without a function restarts it.
func keyScenario(n int) scenario {
	known := func() string { return keyAt(rand.IntN(n)) }
	return scenario{connections, false, nil, []workload{
		point{axisKeys, "put", n}.workload(putsOf(1000, smallValue, known)),
		point{axisKeys, "get", n}.workload(getsOf(1000, known)),
		point{axisKeys, "start", n}.workload(nil),
	}}
}

// otherScenarios use fresh members in each round.
func (a axes) otherScenarios() (all []scenario) {
	empty := func(context.Context, *session) error { return nil }
	small := func(ctx context.Context, s *session) error { return s.putKeys(ctx, 4, getKeys, keyAt) }
	for _, n := range a.Connections {
		all = append(all, scenario{n, true, unless(floorTLS, small), []workload{
			point{axisConnections, "put", n}.workload(puts(n)),
			point{axisConnections, "get", n}.workload(gets(n)),
		}})
	}
	for _, n := range a.Watchers {
		all = append(all, scenario{connections, false, empty, []workload{
			point{axisWatchers, "put", n}.workload(watchedPuts(n)),
		}})
	}
	for _, n := range a.Values {
		keys := min(getKeys, max(valueClients, 100<<20/n))
		known := func() string { return keyAt(rand.IntN(keys)) }
		sized := func(ctx context.Context, s *session) error {
			return s.putIndividually(ctx, valueClients, keys, n, keyAt)
		}
		all = append(all, scenario{valueClients, true, sized, []workload{
			point{axisValues, "put", n}.workload(putsOf(valueClients, n, known)),
			point{axisValues, "get", n}.workload(getsOf(valueClients, known)),
		}})
	}
	return all
}

const (
	smallValue   = 16 // bytes, when the number of keys matters
	valueClients = 32 // for values of up to 1 MiB
)

// putsOf update existing keys.
func putsOf(clients, size int, pick func() string) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		return s.generate(ctx, clients, closedLoop(func(ctx context.Context, worker int) error {
			_, err := s.clientOf(worker).Put(ctx, pick(), valueOf(size))
			return err
		}))
	}
}

// watchedPuts update keys that have one watcher each. CPU time includes the delivery
// of the events. In the end all events must have come.
func watchedPuts(watchers int) runFunc {
	return func(ctx context.Context, s *session) (measurement, error) {
		all, err := s.openWatchStreams(ctx, min(watchStreamCount, watchers), watchers, func(i int) clientv3.Op { return clientv3.OpGet(keyAt(i)) })
		if err != nil {
			return measurement{}, err
		}
		var written, delivered atomic.Int64
		closing := make(chan struct{})
		readers := new(errgroup.Group)
		for _, stream := range all.streams {
			readers.Go(func() error {
				for {
					n, err := receiveEvents(stream)
					select {
					case <-closing:
						return nil
					default:
					}
					if err != nil {
						return err
					}
					delivered.Add(int64(n))
				}
			})
		}
		m, err := s.generate(ctx, connections, closedLoop(func(ctx context.Context, worker int) error {
			written.Add(1)
			_, err := s.clientOf(worker).Put(ctx, keyAt(rand.IntN(watchers)), value())
			return err
		}))
		if err == nil {
			err = s.member.retry(ctx, func() error {
				if missing := written.Load() - delivered.Load(); missing != 0 {
					return fmt.Errorf("%d events are missing", missing)
				}
				return nil
			})
		}
		close(closing)
		all.close()
		return m, errors.Join(err, readers.Wait())
	}
}

// scale measures all axes.
func (b bench) scale(ctx context.Context, report *report) error {
	b.contenders = b.mtlsContenders()
	if err := b.runKeyScenarios(ctx, report); err != nil {
		return err
	}
	return b.runScenarios(ctx, b.axes.otherScenarios(), report)
}

// runKeyScenarios keeps one member of each contender and adds keys for each value, so
// that every key is loaded only once.
func (b bench) runKeyScenarios(ctx context.Context, report *report) error {
	members := map[string]*member{}
	loaded := 0
	for _, n := range b.axes.Keys {
		sc := keyScenario(n)
		if sc.workloads = b.selected(sc.workloads); len(sc.workloads) == 0 {
			continue
		}
		for _, c := range b.contenders {
			if members[c.name] == nil {
				all, err := startCluster(ctx, c, b.root, 1)
				if err != nil {
					return err
				}
				defer all.close()
				members[c.name] = all[0]
			}
			if c.name == floorTLS { // its answers do not depend on the keys
				continue
			}
			if err := b.loadMember(ctx, members[c.name], loaded, n); err != nil {
				return fmt.Errorf("%s: load %d keys: %w", c.name, n, err)
			}
		}
		loaded = n
		for round := range b.rounds {
			b := b
			if round == 0 {
				b.warmup = max(b.warmup, 2*b.window) // most were idle while the others were loaded
			}
			for _, c := range b.contenders {
				if err := b.measureMember(ctx, sc, members[c.name], round, report); err != nil {
					return fmt.Errorf("%s: %w", c.name, err)
				}
			}
		}
	}
	return nil
}

// loadMember adds the keys with numbers in [from, to), reads all, and waits until
// background writes have ended.
func (b bench) loadMember(ctx context.Context, m *member, from, to int) error {
	const writers = 8
	s, err := newSession(ctx, b.settings, cluster{m}, writers)
	if err != nil {
		return err
	}
	defer s.close()
	if err := s.putKeyRange(ctx, writers, from, to, smallValue, keyAt); err != nil {
		return err
	}
	if err := s.readKeys(ctx, writers); err != nil {
		return err
	}
	_, _, err = waitSettled(ctx, b.settleTimeout, func() (int64, error) { return bytesWritten(m.pid()) })
	return err
}

// measureMember runs the workloads. It restarts the member only in the first round:
// with many keys etcd takes minutes to start.
func (b bench) measureMember(ctx context.Context, sc scenario, m *member, round int, report *report) error {
	s, err := newSession(ctx, b.settings, cluster{m}, sc.connections)
	if err != nil {
		return err
	}
	defer s.close()
	for _, w := range sc.workloads {
		if w.run != nil {
			if err := b.measure(ctx, s, w, round, report); err != nil {
				return err
			}
			continue
		}
		if round > 0 {
			continue
		}
		got, err := measureRestart(ctx, m)
		if err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
		report.add(w, m.name, got)
	}
	return nil
}

// measureRestart returns the time from start to first linearizable get as P50.
func measureRestart(ctx context.Context, m *member) (got stats, err error) {
	if err := m.stop(syscall.SIGTERM); err != nil {
		return got, err
	}
	seconds, err := timeStart(ctx, m)
	if err != nil {
		return got, err
	}
	used, err := cpuTime(m.pid())
	if err != nil {
		return got, err
	}
	resident, err := residentMemory(m.pid())
	got.P50, got.CPU, got.Memory = seconds*1000, float64(used)/float64(time.Microsecond), float64(resident)
	return got, err
}
