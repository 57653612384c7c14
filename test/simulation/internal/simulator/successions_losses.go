// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"slices"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// The successions in this file lose members or connections while one member is far behind.

// majorityWithout returns a bare majority. It needs the member that is behind, if that votes.
func (s *succession) majorityWithout(lost *machine) []*machine {
	all := slices.Concat([]*machine{s.behind}, shuffled(s.dice, allBut(s.cluster.members(), s.behind, lost)))
	return slices.DeleteFunc(all, func(m *machine) bool { return m.role != voter })[:s.cluster.plan.voters/2+1]
}

// at calls do with the source of the next event, if that comes within an election timeout.
// The channel is closed afterwards.
func (s *succession) at(t trigger, do func(source *machine)) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(context.Background(), s.cluster.plan.timeout)
		defer cancel()
		if m := s.cluster.await(t, ctx.Done()); m != nil {
			do(m)
		}
	}()
	return done
}

// shortLived freezes the successor before the member that is behind has caught up with it.
// That member is mostly its rival in the election.
func (s *succession) shortLived() {
	c, majority, thaw := s.cluster, s.majorityWithout(s.next), nothing
	t := trigger{event: pick(s.dice, sends, streams, streams, streams, receives), count: 1, delay: s.duration(s.pace/8, s.pace), stall: 2 * s.pace}
	frozen := s.at(t, func(*machine) {
		c.logf("all but %v freeze", majority)
		thaw = each(allBut(c.members(), majority...), (*machine).freeze)
	})
	s.elect(s.next, pick(s.dice, s.behind, s.behind, s.behind, nil))
	<-frozen
	s.resume()
	c.checkMajority(majority)
	thaw()
}

// restarted leaves a bare majority whose possible leaders have committed nothing since their start.
// After a clean stop their state is ahead of their snapshot.
func (s *succession) restarted() {
	c, majority := s.cluster, s.majorityWithout(pick(s.dice, s.old, s.next))
	c.logf("all but %v freeze", majority)
	defer each(allBut(c.members(), majority...), (*machine).freeze)()
	heal := cut(linksBetween(majority, majority))
	s.resume()
	together(heal, each(allBut(majority, s.behind), func(m *machine) func() { return m.stopAndWait(m.terminate) }))()
	c.checkMajority(majority)
}

// diverged gives the old leader a long uncommitted log, which its successor replaces with a
// checkpoint. It crashes during the installation.
func (s *succession) diverged() {
	s.resume()
	heal := s.holdRequests(func(from *machine, e consensus.Exchange) bool {
		return (from == s.old || e.To == s.old.member.id) && e.Kind != consensus.Election && e.Kind != consensus.Heartbeat
	})
	for range 8 + s.IntN(6) { // each term adds an entry
		s.elect(s.old, nil)
		time.Sleep(s.pace)
	}
	s.elect(s.next, nil)
	s.outrun(s.next)
	crashed := s.at(trigger{event: shortens, count: 1}, func(m *machine) {
		defer crashSoon.inject(&injection{fault{size: s.Float64()}, s.dice, s.cluster, m})()
		time.Sleep(10 * s.pace)
	})
	heal()
	<-crashed
}

// reconnecting keeps the leader, but breaks its connection early in each of several checkpoints.
// gRPC writes late, so that a stream may break before it has sent anything.
func (s *succession) reconnecting() {
	const transport = "google.golang.org/grpc/internal/transport."
	defer s.old.delay(host.Delays{OneIn: 1, Chance: 1, Longest: s.pace, Packages: []string{transport}, Callers: []string{transport + "(*loopyWriter)"}})()
	over := make(chan struct{})
	defer close(over)
	go s.cluster.stallAt(streams, 3*s.pace, s.dice, over)
	s.resume()
	for range 4 {
		<-s.at(trigger{event: sends, count: 1}, func(*machine) {
			defer host.Inject(host.LinkFault{Links: []host.Link{{From: s.old.Machine, To: s.behind.Machine}}, ResetAt: pick(s.dice, 3, 4, 4, 4, 5)})()
			time.Sleep(3 * s.pace)
		})
	}
}
