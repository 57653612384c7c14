// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"slices"
	"sync"
	"time"
)

// A bug of raft needs several changes of the leader with a fault at each, and an episode
// has time for few elections. A storm has dozens, because they wait for no timeout.
var stormFaults = []*kind{{"storm", 4, storm}}

// earlyElection makes a voter campaign, as a late order of a former leader does.
var earlyElection = &kind{"early election", 0, func(i *injection) func() {
	if r := i.machine.running(); r != nil && r.leads == 0 && slices.Contains(r.voters(), r.id) {
		r.observer.Campaign()
	}
	return nothing
}}

// earlySnapshot makes the members truncate their logs, as disks that fill do. Whoever
// lags then needs a checkpoint.
var earlySnapshot = &kind{"early snapshot", 0, func(i *injection) func() {
	for _, m := range i.cluster.members() {
		if r := m.running(); r != nil {
			r.process.Go(func() { r.node.TrimLog(0) })
		}
	}
	return nothing
}}

// write keeps logs growing, so that they differ after a separation.
var write = &kind{"write", 0, func(i *injection) func() {
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), i.cluster.plan.timeout/4)
		defer cancel()
		_ = i.machine.commit(ctx) // it may fail
	}()
	return nothing
}}

// The kinds that make up a storm. A restart costs much CPU time, and is less frequent.
var (
	separations = []string{"isolation", "partition", "partition", "one-way partition", "cut links", "pause", "hanging disk"}
	confusions  = []string{"delays", "delays", "lost replies", "late replies", "repeated requests", "broken connections", "slow disk"}
	restarts    = []string{"power loss", "power loss", "kill", "clean stop", "power loss at a write"}
	repetitions = []string{"lost replies", "repeated requests"}
)

// series is a fault that is repeated.
type series struct {
	kind   *kind
	event  event // for which each repetition waits; empty: none
	target role
	period time.Duration // roughly, of the fault and of the time between two
}

// storm runs several series at once.
func storm(i *injection) func() {
	named := func(names []string) *kind {
		name, all := pick(i.dice, names...), slices.Concat(processFaults, networkFaults, messageFaults, diskFaults)
		return all[slices.IndexFunc(all, func(k *kind) bool { return k.name == name })]
	}
	period := i.scale(0.03, 0.5)
	all := []series{
		{earlyElection, "", follower, pick[time.Duration](i.dice, 1, 1, 4) * period},
		{earlySnapshot, pick(i.dice, "", elected), leader, 3 * period},
		{write, "", leader, period / 2},
		{named(separations), pick(i.dice, elected, appends, appends, appends), source, period},
		{named(separations), pick(i.dice, "", "", acknowledges), follower, pick[time.Duration](i.dice, 1, 4, 16) * period},
		{named(confusions), "", pick(i.dice, anyone, leader), 8 * period},
		{named([]string{"late requests"}), "", leader, 4 * period},
		{named(repetitions), receives, source, period},
		{named(restarts), pick(i.dice, events...), source, max(period, i.cluster.plan.timeout/2)},
		{named(restarts), pick(i.dice, overwrites, installs, installed, installed), source, period},
	}
	over := make(chan struct{})
	var running sync.WaitGroup
	for _, s := range all {
		if d := newDice(i.Uint64(), 0); !d.oneIn(4) {
			running.Go(func() { i.cluster.repeat(s, d, over) })
		}
	}
	return func() {
		close(over)
		running.Wait()
	}
}

func (c *cluster) repeat(s series, d dice, over <-chan struct{}) {
	for first := s.event != ""; first || sleep(d.duration(s.period/8, 2*s.period), over); first = false {
		i := &injection{fault: fault{kind: s.kind, size: d.Float64()}, dice: d, cluster: c}
		if s.event != "" {
			t := trigger{s.event, 1, pick(d, 0, d.duration(10*time.Microsecond, 5*time.Millisecond))}
			if i.machine = c.await(t, over); i.machine == nil {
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
