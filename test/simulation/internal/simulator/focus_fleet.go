// SPDX-License-Identifier: Apache-2.0

package main

import "time"

// fleetPlan is the part of a plan that concerns the life cycle of members.
type fleetPlan struct {
	forming forming
	fork    *fork // takes the place of clients and episodes; nil: none

	// These come before a fork, while the cluster is healthy and has no clients.
	obstacle     obstacle
	ownerChange  func(*applicant) // nil: none
	failingFiles string           // a part of their paths
	retirement   retirement       // empty: none
	relocates    bool
	keyRotation  keyRotation // empty: none
}

// focusOnFleet has two kinds of runs: many short ones that end in a fork, and a few in
// which the operator works through a deck of changes. All form their cluster in some way.
func focusOnFleet(p *plan, d dice) {
	p.voters, p.learners, p.agents, p.idleness = 3, 0, 0, 30
	p.timeout = d.duration(250*time.Millisecond, 500*time.Millisecond).Round(time.Millisecond)
	p.tuning.diskPoll = 5 * time.Second
	p.fleet.forming = deal(p, 0, oneByOne, oneByOne, fromEmptyFounder, fromUsedFounder)
	p.fleet.fork = drawFork(p.round, d)
	if p.fleet.fork == nil || p.fleet.fork.truncates { // raft-wal still serves the truncated entries of a segment
		p.logStore, p.sizes.segment = pick(d, "wal", "boltdb"), forkSegment
	}
	if p.fleet.fork != nil {
		p.drift = 0 // cleat orders a member and its copy by their clocks
		if p.fleet.fork.images == ofLoneFounder {
			p.fleet.forming = fromUsedFounder
		}
		p.drawPrelude()
		return
	}
	p.voters, p.learners = pick(d, 3, 3, 3, 3, 3, 4), d.IntN(2)
	p.kinds = []*kind{
		lostDiskFault, lostDiskFault, lostDiskFault, pick(d, lostLogFault, repairFault), removalFault, removalFault, removalFault, exodusFault, exodusFault,
		firstRemovalFault, moveFault, singleMoveFault, singleMoveFault, namesakeFault, pick(d, oldImageFault, rotationFault, upgradeFault),
	}
	if p.learners > 0 {
		p.kinds = append(p.kinds, promotionFault)
	}
	p.drawUpkeep()
	// Later, a machine that was admitted and has never joined would usually block a rotation.
	p.episodes = append(p.episodes, p.drawChange(d, rotationFault))
	for _, k := range shuffled(d, p.kinds) {
		p.episodes = append(p.episodes, p.drawChange(d, k))
	}
}

// drawPrelude deals what happens before a fork. The image of a lone founder is older than
// that, and needs the first members.
func (p *plan) drawPrelude() {
	f := &p.fleet
	f.obstacle = deal(p, 1, noQuorum, lockedCA, lateLock, newerFormat, takenName, foreignToken)
	f.ownerChange = deal(p, 2, nil, nil, (*applicant).logInAfterFailures, (*applicant).logInOnFailingDisk, (*applicant).logInOnFailingDisk)
	f.failingFiles = deal(p, 3, "", "MANIFEST", "MANIFEST", "MANIFEST", ".sst")
	if f.fork.images != ofLoneFounder {
		f.retirement = deal(p, 4, unfinished, underAlarm, acrossRestart)
		f.relocates = deal(p, 5, true, false, false)
		f.keyRotation = deal(p, 6, "", whileForming, onceFormed)
	}
}

// drawChange returns a short episode with one fault of the fleet. Others are in place
// before it begins, or wait for one of its steps.
func (p *plan) drawChange(d dice, change *kind) episode {
	e := episode{length: d.duration(3*p.timeout, 8*p.timeout), bareMajority: d.oneIn(8), drills: []func(*cluster, dice){(*cluster).checkSuccession}}
	if change == rotationFault { // it can only finish when every member has confirmed it
		e.length *= 4
	}
	add := func(k *kind, begins time.Duration, t trigger, target role) {
		p.faults++
		e.faults = append(e.faults, fault{
			number: p.faults, kind: k, begins: begins, trigger: t, lasts: d.duration(p.timeout, e.length), target: target, size: d.Float64(), seed: d.Uint64(),
		})
	}
	ordinary := func() *kind { return pick(d, pick(d, processFaults, networkFaults, messageFaults, diskFaults)...) }
	add(change, p.timeout/10, trigger{}, pick(d, anyone, leader, follower))
	e.faults[0].lasts = e.length
	if change == firstRemovalFault { // the second needs all other voters
		e.length = 6 * p.timeout
		add(admitterRemovalFault, 0, trigger{event: joins, count: 1}, source)
		return e
	}
	switch sparesOne := change == removalFault || change == singleMoveFault; { // these can begin without a third voter
	case sparesOne && !d.oneIn(6), d.oneIn(6):
		add(bystanderFault, p.timeout/10+time.Nanosecond, trigger{}, follower)
		e.faults[1].lasts = e.length
	case (change == exodusFault || change == namesakeFault) && !d.oneIn(4): // these need all other voters
	case !d.oneIn(3):
		add(pick(d, lagFault, lagFault, ordinary()), 0, trigger{}, pick(d, leader, follower))
	}
	switch d.IntN(5) {
	case 0, 1:
		add(moveFault, 0, trigger{event: pick(d, admits, admits, admitted, configures), count: 1}, source)
	case 2, 3:
		add(admitterFault, 0, trigger{event: admits, count: 1}, source)
	}
	if d.oneIn(3) {
		add(keyRotationFault, 0, trigger{event: pick(d, admits, admitted, starts), count: 1}, source)
	}
	if d.oneIn(3) {
		add(reloadFault, 0, trigger{event: admitted, count: 1}, source)
	}
	if f := &e.faults[0]; (change == lostDiskFault || change == lostLogFault) && d.oneIn(2) {
		target := f.target
		f.begins, f.trigger, f.target = 0, trigger{event: raisesAlarm, count: 1}, source
		add(quotaFault, 0, trigger{}, target)
	}
	for range d.IntN(3) {
		t := trigger{event: pick(d, admits, admitted, starts, configures, configures, logs, receives), count: pick(d, 1, 1, 2, 4)}
		add(pick(d, lagFault, ordinary(), ordinary()), 0, t, pick(d, source, source, leader))
	}
	return e
}
