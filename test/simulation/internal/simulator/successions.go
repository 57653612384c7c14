// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const ruleMuted = "a leader replicates nothing while its log write hangs"

// succession replaces a leader in the middle of a checkpoint for another member. A storm does
// that too, but its next round frees whoever is stuck, and no timeout has time to expire.
type succession struct {
	rounds
	old, next, behind *machine
	resume            func() // fails the checkpoint, and lets later ones pass; it is idempotent
}

// checkSuccession returns a drill, after which all members must serve again.
func checkSuccession(replace func(*succession)) func(*cluster, dice) {
	return func(c *cluster, d dice) {
		s := &succession{dice: d, cluster: c, pace: 4 * time.Millisecond, old: c.newestLeader()}
		s.next = s.candidate([]*machine{s.old})
		if s.old == nil || s.next == nil || c.plan.voters < 3 {
			return
		}
		s.behind = pick(d, allBut(c.members(), s.old, s.next)...)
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
	return together(release, s.cluster.addMessageFault(&messageFault{direction: requests, chances: allMessages(), dice: s.dice, hit: hold}))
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

// disturb lets elections and brief faults of any kind hit random steps of the checkpoint.
// Then a bare majority must serve that needs the member that is behind, if that votes.
func (s *succession) disturb() {
	c := s.cluster
	lost := pick(s.dice, s.old, s.next)
	majority := slices.Concat([]*machine{s.behind}, shuffled(s.dice, allBut(c.members(), s.behind, lost)))
	majority = slices.DeleteFunc(majority, func(m *machine) bool { return m.role != voter })[:c.plan.voters/2+1]
	for range 1 + s.IntN(3) {
		if s.oneIn(2) {
			go s.elect(pick(s.dice, lost, s.next), pick(s.dice, s.behind, nil))
		} else {
			s.resume()
		}
		step := trigger{event: pick(s.dice, sends, streams, streams, receives, installs), count: 1, delay: s.duration(s.pace/8, s.pace), stall: 2 * s.pace}
		source := c.await(step, after(c.plan.timeout/4))
		if s.oneIn(3) {
			break
		}
		k, m := pick(s.dice, slices.Concat(processFaults, networkFaults, messageFaults)...), cmp.Or(source, pick(s.dice, majority...))
		m.logf("DRILL %s", k.name)
		heal := k.inject(&injection{fault{kind: k, size: s.Float64()}, s.dice, c, m})
		time.Sleep(s.duration(s.pace, 10*s.pace))
		heal()
	}
	c.logf("all but %v freeze", majority)
	defer each(allBut(c.members(), majority...), (*machine).freeze)()
	s.resume()
	c.checkMajority(majority)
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
