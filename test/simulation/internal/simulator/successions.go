// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	ruleStepsDown = "a leader steps down if a majority is in a later term"
	ruleMuted     = "a leader replicates nothing while its log write hangs"
)

// succession replaces a leader in the middle of a checkpoint for another member. A storm does
// that too, but its next round frees whoever is stuck, and no timeout has time to expire.
type succession struct {
	rounds
	old, next, behind *machine
	resume            func() // fails the checkpoint, and lets later ones pass; it is idempotent
}

// checkSuccession returns a drill, after which all members must serve again.
// The member that is behind has one of the roles, if any are given.
func checkSuccession(replace func(*succession), roles ...memberRole) func(*cluster, dice) {
	return func(c *cluster, d dice) {
		s := &succession{rounds: rounds{dice: d, cluster: c, pace: 4 * time.Millisecond}, old: c.newestLeader()}
		if s.next = s.candidate([]*machine{s.old}); s.old == nil || s.next == nil || c.plan.voters < 3 {
			return
		}
		s.behind = pick(d, slices.DeleteFunc(allBut(c.members(), s.old, s.next), func(m *machine) bool {
			return roles != nil && !slices.Contains(roles, m.role)
		})...)
		s.old.logf("DRILL succession by %s, while %s needs a checkpoint", s.next, s.behind)
		s.stallCheckpoint()
		replace(s)
		s.resume()
		c.checkRecovery()
	}
}

// holdRequests holds the matching requests, and loses them when it is healed.
func (s *succession) holdRequests(matches func(from *machine, e consensus.Exchange) bool) (heal func()) {
	ctx, release := context.WithCancel(context.Background())
	hold := func(from *machine, e consensus.Exchange) consensus.Fate {
		if !matches(from, e) {
			return consensus.Fate{}
		}
		return consensus.Fate{Held: ctx.Done(), Lost: true}
	}
	return together(release, s.intercept(requests, hold))
}

// stallCheckpoint leaves a member behind the others' logs, and holds the order to install
// its checkpoint.
func (s *succession) stallCheckpoint() {
	stalled := false
	s.resume = s.holdRequests(func(from *machine, e consensus.Exchange) bool {
		matches := from == s.old && e.Kind == consensus.Installation
		stalled = stalled || matches
		return matches
	})
	heal := s.holdRequests(func(_ *machine, e consensus.Exchange) bool {
		return e.To == s.behind.member.id && e.Kind == consensus.Entries
	})
	s.outrun(s.old)
	heal()
	s.within(1, func() bool { return stalled })
}

// outrun writes at a leader and truncates the logs, so that whoever gets no entries needs a checkpoint.
func (s *succession) outrun(leads *machine) {
	for range 5 {
		s.await(s.write(leads))
	}
	time.Sleep(3 * s.pace)
	for _, m := range allBut(s.cluster.members(), s.behind) {
		m.trimLog()
	}
	time.Sleep(5 * s.pace)
	s.await(s.write(leads))
}

// within reports whether something is done within so many election timeouts.
func (s *succession) within(timeouts time.Duration, done func() bool) bool {
	for end := host.Now() + timeouts*s.cluster.plan.timeout; !done() && host.Now() < end; {
		time.Sleep(s.pace)
	}
	return done()
}

// duringSnapshot is afterCheckpoint in the middle of a slow snapshot.
func (s *succession) duringSnapshot() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go s.cluster.await(trigger{event: persists, count: 1, stall: s.duration(10*s.pace, 50*s.pace)}, ctx.Done())
	time.Sleep(s.pace)
	s.next.trimLog()
	time.Sleep(s.pace)
	s.afterCheckpoint()
}

// afterCheckpoint elects a member that has just been sent the checkpoint too.
func (s *succession) afterCheckpoint() {
	m := s.next.member
	if sender, data := s.behind.member.observer.LastCheckpoint(); data != nil {
		m.process.Go(func() { _ = m.node.ReceiveCheckpoint(context.Background(), sender, bytes.NewReader(data)) }) // it may refuse
	}
	time.Sleep(s.duration(s.pace/2, 3*s.pace))
	s.elect(s.next, nil)
}

// unnoticed leaves the old leader only its heartbeats to learn of its successor.
func (s *succession) unnoticed() {
	old := s.old.member
	defer s.holdRequests(func(from *machine, e consensus.Exchange) bool {
		return e.To == old.id || from == s.old && e.Kind != consensus.Heartbeat
	})()
	s.elect(s.next, nil)
	if s.cluster.newestLeader() == s.next && !s.within(6, func() bool { return s.old.running() != old || old.leads == 0 }) {
		s.cluster.failf(ruleStepsDown, "%s still leads in term %d, long after the election of %s", s.old, old.leads, s.next)
	}
}

// flapping elects a member again and again, faster than its background goroutines follow.
func (s *succession) flapping() {
	defer s.next.delay(host.Delays{OneIn: 1, Chance: 1, Longest: 20 * s.pace, Packages: []string{module + "raft.(*Node).watch"}})()
	for range 16 + s.IntN(16) {
		s.next.member.observer.Campaign()
		time.Sleep(s.duration(s.pace, 2*s.pace))
	}
}

// logHangs is the record with which a member announces its silence.
const logHangs event = "raft: log write hangs, messages to other members paused so that they elect a leader"

// hanging stops the disk of the leader. All must have been well for a while, because a
// message whose stream was broken earlier is sent again.
func (s *succession) hanging() {
	c := s.cluster
	defer together(s.old.Disk.Inject(host.DiskFault{Hangs: true}), s.old.excuse(isLate))()
	s.write(s.old)
	ctx, cancel := context.WithTimeout(context.Background(), 3*c.plan.timeout)
	defer cancel()
	if !c.awaitFrom(logHangs, ctx.Done(), s.old) {
		return
	}
	time.Sleep(c.plan.timeout / 10) // for messages that wait for a dial
	defer s.holdRequests(func(from *machine, e consensus.Exchange) bool {
		if from == s.old && slices.Contains([]consensus.Kind{consensus.Heartbeat, consensus.CommitNotice, consensus.Entries}, e.Kind) {
			c.failf(ruleMuted, "%s sends an AppendEntries to %x", from, e.To)
		}
		return false
	})()
	s.resume()
	time.Sleep(c.plan.timeout / 2)
}
