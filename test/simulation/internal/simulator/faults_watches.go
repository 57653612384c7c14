// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// watchFaults are series of short faults on the way of events, from the store to the
// clients of an agent. The cluster keeps committing meanwhile.
var watchFaults = []*kind{
	{"delayed readers", 0.5, repeatedly(delayReaders, anyone, 200*time.Millisecond, 800*time.Millisecond)},
	{"unreliable agent links", 0.5, repeatedly(disturbAgents, anyone, 100*time.Millisecond, time.Second)},
	{"lagging follower", 0.5, repeatedly(leaveBehind, follower, 300*time.Millisecond, time.Second)},
}

// repeatedly makes a series of a fault. The size of the series decides its period.
func repeatedly(k *kind, target role, shortest, longest time.Duration) func(*injection) func() {
	return func(i *injection) func() {
		over, done := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(done)
			i.cluster.repeat(series{kind: k, target: target, period: host.Between(shortest, longest, i.size)}, i.dice, over)
		}()
		return func() {
			close(over)
			<-done
		}
	}
}

// delayReaders stops goroutines at a few places, for the time of several writes. Unlike
// rare delays at many places, this keeps one race open for all who pass.
var delayReaders = &kind{"delayed readers", 1, func(i *injection) func() {
	return each(i.cluster.machines, func(m *machine) func() {
		if !m.process.Running() {
			return nothing
		}
		hub, streams, store := module+"watch.", module+"daemon/api.(*watchStream)", module+"kv"
		d := pick(i.dice,
			host.Delays{Packages: []string{hub}},
			host.Delays{Packages: []string{streams}},
			host.Delays{Packages: []string{store}},
			// Writes overtake these reads.
			host.Delays{Packages: []string{store}, Callers: []string{hub, module + "daemon/api."}},
			host.Delays{Packages: []string{store}, Callers: []string{streams}},
			host.Delays{Packages: []string{store, streams}, Callers: []string{streams}},
		)
		if m.role == agent {
			d = host.Delays{Packages: []string{module + "daemon/agent/proxy." + pick(i.dice, "", "(*watchStream)")}}
		}
		d.Salt, d.OneIn, d.Chance = i.Uint64(), pick[uint64](i.dice, 2, 3, 6), pick(i.dice, 1, 0.5, 0.1)
		d.Longest = i.duration(100*time.Millisecond, 10*time.Second)
		return together(m.process.Delay(d), m.excuse(isLate))
	})
}}

// disturbAgents breaks the connections of agents, often again before they have resumed
// their watches.
var disturbAgents = &kind{"unreliable agent links", 1, func(i *injection) func() {
	agents := slices.DeleteFunc(slices.Clone(i.cluster.machines), func(m *machine) bool { return m.role != agent })
	return host.Inject(host.LinkFault{
		Links: linksBetween(agents, i.cluster.members()), Reset: pick(i.dice, 0.003, 0.02, 0.1), Delay: pick(i.dice, 0, 0, i.duration(time.Millisecond, 20*time.Millisecond)),
	})
}}

// leaveBehind separates a follower from the other members, but not from its clients and
// agents. Often it then needs a checkpoint.
var leaveBehind = &kind{"lagging follower", 1, func(i *injection) func() {
	if i.machine == i.cluster.leadership().machine {
		return nothing
	}
	heal := cut(linksBetween([]*machine{i.machine}, i.cluster.members()))
	if i.oneIn(3) {
		return heal
	}
	return func() { together(earlySnapshot.inject(i), heal)() }
}}
