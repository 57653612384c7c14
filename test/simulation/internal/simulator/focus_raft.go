// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"
)

// focusOnRaft plays short storms, each of which ends with a test of liveness. Several
// states need a member beside the majority and its leader: a learner, or five voters.
func focusOnRaft(p *plan, d dice) {
	type shape struct{ voters, learners int }
	// The order is fixed, because a short search may miss a shape between two shuffles of a deck.
	shapes := []shape{{3, 0}, {3, 1}, {5, 0}, {3, 1}, {1, 1}, {3, 1}, {pick(d, 2, 4, 5, 6, 7), d.IntN(2)}}
	s := shapes[p.round%uint64(len(shapes))]
	p.voters, p.learners, p.agents, p.idleness = s.voters, s.learners, 0, 10
	p.timeout = d.duration(200*time.Millisecond, 400*time.Millisecond).Round(time.Millisecond)
	p.sizes.segment, p.sizes.memtable = d.bytes(256, 16<<10), 128<<10
	p.tuning.diskPoll = 5 * time.Second
	// A large cluster costs more.
	storms := min(15, 56/(p.voters+p.learners))
	if p.voters == 1 || d.oneIn(20) { // the default trailing log is far more than a run writes
		p.keepsLog, p.sizes.trailing, p.sizes.segment, storms = true, 0, 256<<10, 3
	}
	p.drawKinds(d, slices.Concat(processFaults, networkFaults, messageFaults))
	for range storms {
		p.drawStorm(d)
	}
	last := &p.episodes[storms-1]
	if deal(p, 2, false, true) {
		last.calm, last.drills = time.Second, []func(*cluster, dice){
			(*cluster).checkSlowFollowers, (*cluster).checkAbsentFollower, (*cluster).checkTransfers, checkSuccession((*succession).hanging),
		}
	}
	last.drills = append(last.drills, (*cluster).checkBusyStop)
	if p.keepsLog {
		last.drills = append(last.drills, (*cluster).growLog)
		return
	}
	for range 24 / (p.voters + p.learners) {
		last.drills = append(last.drills, checkSuccession((*succession).disturb))
	}
}

// growLog writes about ten segments, all of which the snapshots must keep.
func (c *cluster) growLog(d dice) {
	r := rounds{dice: d, cluster: c, pace: 4 * time.Millisecond}
	for range 16 {
		r.await(r.write(c.newestLeader()))
	}
}

// drawStorm adds an episode with a storm. It leaves a bare majority at an event, or after
// all members have stopped.
func (p *plan) drawStorm(d dice) {
	e := episode{length: d.duration(120*time.Millisecond, 500*time.Millisecond), bareMajority: !d.oneIn(8)}
	add := func(k *kind, begins time.Duration, t trigger) {
		p.faults++
		e.faults = append(e.faults, fault{number: p.faults, kind: k, begins: begins, trigger: t, lasts: 2 * time.Second, target: anyone, size: d.Float64(), seed: d.Uint64()})
	}
	add(stormFaults[0], 0, trigger{})
	if d.oneIn(4) {
		add(pick(d, stopApart, stopApart, stopApart, basicKind("power loss of a group")), e.length/2, trigger{event: sends, count: 1})
	} else {
		e.until = trigger{event: pick(d, streams, streams, streams, streams, sends, receives, elected, elected, elected, votes, loses, loses, loses), count: 1}
		if p.voters == 3 && len(p.episodes)%7 == 3 { // in a larger majority, a third member would depose the leader
			e.until.event = lingers
		} else if e.until.event != loses && !d.oneIn(6) {
			e.until.delay = d.duration(10*time.Microsecond, 2*time.Millisecond)
			e.until.stall = 2 * e.until.delay
		}
	}
	for range pick(d, 0, 0, 0, 1, 3) {
		p.faults++
		e.faults = append(e.faults, p.drawFault(d, p.faults, e.length, 0.7))
	}
	p.episodes = append(p.episodes, e)
}
