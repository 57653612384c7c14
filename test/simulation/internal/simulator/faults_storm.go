// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A bug of raft needs several changes of the leader with a fault at each, and an episode
// has time for few elections. A storm has dozens (storm_rounds.go), and beside them series
// of faults that wait for the events which those bring about.
var stormFaults = []*kind{{"storm", 4, storm}}

// earlySnapshot makes all members truncate their logs.
var earlySnapshot = &kind{"early snapshot", 0, func(i *injection) func() {
	for _, m := range i.cluster.members() {
		m.trimLog()
	}
	return nothing
}}

// trimLog makes the member truncate its log, as a disk that fills does. Whoever lags then
// needs a checkpoint.
func (m *machine) trimLog() {
	if r := m.running(); r != nil && !m.cluster.plan.keepsLog {
		r.process.Go(func() { r.node.TrimLog(0) })
	}
}

// crashSoon ends cleatd before one of its next few writes or syncs, so between two steps
// of what an event has begun.
var crashSoon = &kind{"crash", 1, func(i *injection) func() {
	m, count := i.machine, int(host.Between(1, 16, i.size))
	return m.Disk.BeforeChange(count, func(string) bool { return true }, func() {
		m.logf("crash at write %d", count)
		time.AfterFunc(i.duration(time.Millisecond, 100*time.Millisecond), m.start)
		pick(i.dice, m.PowerOff, m.PowerOff, m.kill)()
	})
}}

// stopApart stops all members in order, but none can help another to catch up first.
var stopApart = &kind{"clean stop of all, apart", 0, func(i *injection) func() {
	return each(i.cluster.members(), func(m *machine) func() {
		p, isolation := m.process, &injection{dice: i.dice, cluster: i.cluster, machine: m}
		return together(func() { <-p.Done() }, cut(isolation.across(0, true)), down(m, m.terminate))
	})
}}

// The kinds that make up a storm.
var (
	separations = []string{"isolation", "partition", "one-way partition", "cut links", "pause", "hanging disk"}
	confusions  = []string{"delays", "delays", "lost replies", "late replies", "late requests", "repeated requests", "broken connections", "slow disk"}
	restarts    = []string{"power loss", "kill", "clean stop"}
	repetitions = []string{"lost requests", "lost replies", "lost replies", "repeated requests"}
)

// basicKind returns a fault of a process, the network or a disk by its name.
func basicKind(name string) *kind {
	all := slices.Concat(processFaults, networkFaults, messageFaults, diskFaults)
	return all[slices.IndexFunc(all, func(k *kind) bool { return k.name == name })]
}

// series is a fault that is repeated.
type series struct {
	kind   *kind
	event  event // for which each repetition waits; empty: none
	target role
	period time.Duration // roughly, of the fault and of the time between two
	chance float64       // that a storm has it
}

// storm runs rounds and some series at once. A longer one is slower, and costs no more.
func storm(i *injection) func() {
	named := func(names []string) *kind { return basicKind(pick(i.dice, names...)) }
	c, pace := i.cluster, max(time.Millisecond, host.Between(i.lasts/1000, i.lasts/200, i.size))
	all := []series{
		{named(separations), pick(i.dice, elected, appends, acknowledges, votes), source, 8 * pace, 0.3},
		{named(confusions), "", pick(i.dice, anyone, leader), 20 * pace, 0.4},
		{named(repetitions), streams, source, 4 * pace, 0.5},
		{basicKind("repeated requests"), installs, source, 4 * pace, 0.6},
		{named(restarts), pick(i.dice, events...), source, 8 * pace, 0.2},
		{crashSoon, pick(i.dice, votes, overwrites, truncates, persists, installs, installed, installed), source, 20 * pace, 0.4},
		{crashSoon, empties, source, 8 * pace, 0.3},
		{crashSoon, shortens, source, 8 * pace, 0.5},
	}
	over := make(chan struct{})
	var running sync.WaitGroup
	running.Go((&rounds{dice: newDice(i.Uint64(), 0), cluster: c, pace: pace, over: over}).run)
	for _, s := range all {
		if d := newDice(i.Uint64(), 0); d.Float64() < s.chance {
			running.Go(func() { c.repeat(s, d, over) })
		}
	}
	share := pick(i.dice, 0, 0.2, 0.6)
	racing := pick(i.dice, nil, nil, []event{persists, overwrites}, []event{persists, pick(i.dice, overwrites, installs, sends)})
	for _, e := range []event{proposes, overwrites, truncates, persists, sends, streams, receives, installs, installed} {
		if d := newDice(i.Uint64(), 0); d.Float64() < share || slices.Contains(racing, e) {
			running.Go(func() { c.stallAt(e, pace, d, over) })
		}
	}
	return func() {
		close(over)
		running.Wait()
	}
}

func (c *cluster) repeat(s series, d dice, over <-chan struct{}) {
	for first := s.event != ""; first || sleep(d.duration(s.period/8, 2*s.period), over); first = false {
		i := &injection{kind: s.kind, size: d.Float64(), dice: d, cluster: c}
		if s.event != "" {
			t := trigger{event: s.event, count: 1}
			if s.kind != crashSoon && d.oneIn(2) {
				t.delay = d.duration(10*time.Microsecond, 5*time.Millisecond)
			}
			i.machine = c.await(t, over)
			if i.machine == nil {
				return
			}
		}
		if s.target != source {
			i.machine = c.resolve(s.target, d)
		}
		i.machine.logf("STORM %s", s.kind.name)
		heal := s.kind.inject(i)
		if s.kind.weight > 0 { // the others take no time
			sleep(d.duration(s.period/2, 4*s.period), over)
			i.machine.logf("STORM heals %s", s.kind.name)
		}
		heal()
	}
}

// stallAt delays each goroutine that reaches an event, so that the member's other
// goroutines overtake it in the middle of its work.
func (c *cluster) stallAt(e event, pace time.Duration, d dice, over <-chan struct{}) {
	for c.await(trigger{event: e, count: 1, stall: d.duration(pace, 20*pace)}, over) != nil {
	}
}
