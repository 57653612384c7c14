// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"
)

// focusOnWatches has two episodes of dense traffic in a small cluster. One voter with a
// learner is the cheapest cluster in which a member lags and installs checkpoints.
func focusOnWatches(p *plan, d dice) {
	type size struct{ voters, learners int }
	s := deal(p, 1, size{1, 0}, size{1, 1}, size{1, 1}, size{3, 0})
	p.voters, p.learners, p.agents, p.timeout = s.voters, s.learners, 1, d.duration(300*time.Millisecond, 600*time.Millisecond).Round(time.Millisecond)
	p.drift = max(p.drift, 0.01) // either a member or its agent reaches a deadline first
	p.logStore, p.idleness = "wal", 3
	p.sizes.segment, p.sizes.snapshot, p.sizes.memtable = 256<<10, d.bytes(256<<10, 1<<20), 1<<20
	p.sizes.eventCache = deal(p, 2, d.bytes(1<<10, 8<<10), d.bytes(8<<10, 128<<10), 4<<20)
	p.drawTuning()
	p.tuning.hashInterval, p.tuning.retention = 0, 0
	p.drawWatchBuffers()
	p.tuning.watchBuffers.progress = 100 * time.Millisecond // the least
	p.tuning.watchBuffers.smallWindows = !d.oneIn(4)
	p.drawKinds(d, slices.Concat(processFaults, networkFaults))
	for range 2 {
		e := episode{length: d.duration(9*time.Second, 12*time.Second)}
		for range d.IntN(3) {
			p.faults++
			e.faults = append(e.faults, p.drawFault(d, p.faults, e.length, 0.3))
		}
		for n, k := range watchFaults {
			p.faults++
			if n == 0 || !d.oneIn(4) {
				e.faults = append(e.faults, fault{number: p.faults, kind: k, lasts: e.length, target: anyone, size: d.Float64(), seed: d.Uint64()})
			}
		}
		p.episodes = append(p.episodes, e)
	}
	if deal(p, 6, true, false) {
		p.episodes[1].drills = []func(*cluster, dice){(*cluster).checkAgentStops}
	}
}

// watchBuffers are small, so that watchers fall behind. A zero keeps the default.
type watchBuffers struct {
	pending, unsent, agentCache int
	progress                    time.Duration
	smallWindows                bool // of clients, whose stalls then soon block the sender
}

func (p *plan) drawWatchBuffers() {
	d, b := newDice(p.seed, 43), &p.tuning.watchBuffers
	b.pending = deal(p, 3, d.bytes(1<<10, 8<<10), d.bytes(16<<10, 128<<10), 0)
	b.agentCache = deal(p, 4, d.bytes(2<<10, 16<<10), d.bytes(16<<10, 128<<10), 0)
	b.unsent = deal(p, 5, d.bytes(64<<10, 256<<10), d.bytes(64<<10, 256<<10), 0)
}
