// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"
)

// silentAfter is how many election timeouts a voter is silent before it loses its seat.
const silentAfter = 30

// Two log records are the steps of an exchange.
const (
	removesSilent event = "silent member removed; it joins again if it returns"
	promotes      event = "learner promoted to voter"
)

// focusOnSeats runs a cluster with the setting voters, whose machines are replaced and rebooted.
//
// All machines first become voters, and the setting comes with a reload. So the first episodes of a
// run with standbys keep a voter away until the cluster has shed it.
func focusOnSeats(p *plan, d dice) {
	standbys := deal(p, 0, 0, 1, 1, 1, 2)
	p.seats = deal(p, 1, 3, 3, 3, 5)
	p.voters, p.learners, p.agents, p.idleness = p.seats+standbys, deal(p, 2, 0, 0, 1), 0, 30
	p.timeout = d.duration(250*time.Millisecond, 400*time.Millisecond).Round(time.Millisecond)
	p.drift, p.tuning.diskPoll = min(p.drift, 0.1), 5*time.Second
	p.kinds = []*kind{absenceFault, newNameFault, departureFault, calmDepartureFault, rebootsFault}
	for range standbys {
		p.episodes = append(p.episodes, p.drawSeatChange(d, absenceFault, true))
	}
	for _, k := range shuffled(d, append(slices.Clone(p.kinds), departureFault)) {
		p.episodes = append(p.episodes, p.drawSeatChange(d, k, k == calmDepartureFault))
	}
	if standbys > 0 && deal(p, 3, true, false) {
		p.episodes = append(p.episodes, p.drawSeatChange(d, lostStandbyFault, true))
	}
}

// drawSeatChange returns an episode with one change. Unless it is calm, other faults wait for the
// steps of that change, and one may strike at any time.
func (p *plan) drawSeatChange(d dice, change *kind, calm bool) episode {
	e := episode{length: 8 * p.timeout}
	if change == absenceFault || change == newNameFault {
		e.length = (silentAfter + 14) * p.timeout
	}
	add := func(k *kind, t trigger, target role, lasts time.Duration) *fault {
		p.faults++
		e.faults = append(e.faults, fault{number: p.faults, kind: k, trigger: t, lasts: lasts, target: target, size: d.Float64(), seed: d.Uint64()})
		return &e.faults[len(e.faults)-1]
	}
	add(change, trigger{}, pick(d, leader, follower, follower), e.length).begins = p.timeout / 10
	if calm {
		return e
	}
	if change == absenceFault && d.oneIn(2) {
		add(rebootsFault, trigger{}, anyone, e.length).begins = p.timeout / 5
	}
	// A delayed goroutine of the leader may remove a voter that has just returned, which no rule allows.
	ordinary := slices.DeleteFunc(slices.Concat(processFaults, networkFaults, messageFaults), func(k *kind) bool { return k.name == "delays" })
	if !d.oneIn(4) {
		step := trigger{event: pick(d, configures, promotes, promotes, removesSilent), count: 1}
		if change == departureFault {
			step.event = pick(d, configures, promotes)
		}
		add(pick(d, interruptionFault, interruptionFault, pick(d, ordinary...)), step, source, d.duration(2*p.timeout, 8*p.timeout))
	}
	if d.oneIn(2) {
		f := add(pick(d, ordinary...), trigger{}, pick(d, leader, anyone), d.duration(p.timeout, e.length))
		f.begins = time.Duration(d.Float64() * float64(e.length))
	}
	return e
}
