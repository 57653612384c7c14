// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"
)

// focusOnClients has requests race with each other and with changes of the leader. The
// clocks mostly agree, so that the rules for leases are tight.
func focusOnClients(p *plan, d dice) {
	type size struct{ voters, learners, agents int } // each member costs as much as the races
	s := deal(p, 1, size{3, 0, 1}, size{3, 0, 1}, size{3, 0, 1}, size{3, 1, 0}, size{3, 1, 0}, pick(d, size{3, 1, 1}, size{5, 0, 1}))
	p.voters, p.learners, p.agents, p.idleness = s.voters, s.learners, s.agents, 4
	p.timeout, p.drift = d.duration(600*time.Millisecond, 1300*time.Millisecond).Round(time.Millisecond), deal(p, 3, 0, 0, 0, 0, 0.1)
	p.oldFormat = deal(p, 4, 0, 0, 0, 0, 0, drawOldFormat(d))
	p.sizes.response, p.sizes.snapshot, p.sizes.segment, p.sizes.memtable = d.bytes(2<<10, 16<<10), 1<<20, 8<<10, 1<<20
	p.logStore = deal(p, 7, "wal", "boltdb", "boltdb")
	if p.round%2 == 1 {
		p.need(withAuth)
	}
	p.drawTuning()
	p.tuning.hashInterval, p.tuning.auditLog = 0, d.oneIn(4)
	p.tuning.leaseCheckpoint = deal(p, 5, 0, 700*time.Millisecond, 1500*time.Millisecond)

	p.drawKinds(d, slices.Concat(processFaults, networkFaults, messageFaults))
	for range 2 {
		e := episode{length: 25 * time.Second}
		for range d.IntN(3) {
			p.faults++
			f := p.drawFault(d, p.faults, e.length, 0.5)
			f.lasts = min(f.lasts, 3*p.timeout)
			e.faults = append(e.faults, f)
		}
		p.faults++
		e.faults = append(e.faults, fault{number: p.faults, kind: racesFault, lasts: e.length, target: anyone, seed: d.Uint64()})
		p.episodes = append(p.episodes, e)
	}
	p.faults += 2
	overtaking := fault{number: p.faults - 1, kind: overtakingFault, lasts: 2800 * time.Millisecond, target: anyone, seed: d.Uint64()}
	stalls := fault{number: p.faults, kind: stallsFault, begins: overtaking.lasts, lasts: 5 * time.Second, target: anyone, seed: d.Uint64()}
	p.episodes = append(p.episodes, episode{length: stalls.begins + stalls.lasts, faults: []fault{overtaking, stalls}, calm: deal(p, 6, 0, 0, 0, 10*time.Second)})
}
