// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"
)

// focusOnEndurance has troubles that last: members catch up on a large backlog under
// handicaps, and clocks are wrong for minutes. Clients are few, because such runs are long.
func focusOnEndurance(p *plan, d dice) {
	p.voters, p.learners, p.agents, p.idleness = 3, pick(d, 0, 0, 0, 1), 0, 30
	p.timeout, p.logStore = d.duration(400*time.Millisecond, 700*time.Millisecond).Round(time.Millisecond), "wal"
	p.tuning.diskPoll = 5 * time.Second
	p.drawKinds(d, slices.Concat(processFaults, networkFaults, diskFaults))
	if p.wants(clockJumpFault.name) || p.round%3 == 2 {
		p.drawClockJumps(d)
		return
	}
	p.sizes.segment, p.sizes.snapshot = d.bytes(64<<10, 256<<10), d.bytes(64<<10, 256<<10)
	p.sizes.trailing, p.sizes.unapplied = deal(p, 2, 64<<20, 64<<20, p.sizes.trailing), d.bytes(16<<10, 256<<10)
	p.drawEpisodes(d, 1)
	e := &p.episodes[0]
	e.faults = e.faults[:min(len(e.faults), pick(d, 0, 1, 3))]
	e.outage = outage{
		kind:  basicKind(pick(d, "kill", "clean stop", "power loss", "isolation")),
		bytes: d.bytes(4<<20, 6<<20), batch: pick(d, 16<<10, 64<<10), churn: pick(d, 0, 0, 30), idle: pick(d, 0, 0, d.duration(10*time.Second, 6*time.Minute)),
	}
	for _, k := range deal(p, 1, []*kind{bandwidthFault}, []*kind{slowApplyFault}, []*kind{bandwidthFault, slowApplyFault}) {
		p.addFault(e, d, fault{kind: k, target: previous, stays: true})
	}
	if d.oneIn(2) {
		p.addFault(e, d, fault{kind: blockedLogFault, target: leader, stays: true})
	}
	if d.oneIn(2) || p.wants("slow uplink") {
		e.calm, e.drills = time.Second, []func(*cluster, dice){(*cluster).checkSlowUplink}
	}
}

// drawClockJumps adds an episode that outlasts the tasks which a member runs once a minute.
func (p *plan) drawClockJumps(d dice) {
	p.voters, p.learners = pick(d, 1, 3, 3), 0
	p.kinds = append(p.kinds, clockJumpFault)
	p.need(withRevocations)
	p.episodes = []episode{{length: d.duration(70*time.Second, 150*time.Second)}}
	e := &p.episodes[0]
	p.addFault(e, d, fault{kind: clockJumpFault, target: pick(d, leader, leader, leader, anyone), lasts: e.length})
	for range pick(d, 0, 1, 3) {
		p.faults++
		e.faults = append(e.faults, p.drawFault(d, p.faults, e.length, 0))
	}
}

// addFault gives a fault its number, size and seed.
func (p *plan) addFault(e *episode, d dice, f fault) {
	p.faults++
	f.number, f.size, f.seed = p.faults, d.Float64(), d.Uint64()
	e.faults = append(e.faults, f)
}
