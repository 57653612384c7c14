// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/consensus"
)

const ruleOneCheckpoint = "one checkpoint is enough for a member of a busy cluster"

// tokenTimeouts is the number of election timeouts after which a leader repeats a token.
const tokenTimeouts = 120

// busy keeps the leader, which writes more than its trailing log while the member's reply to
// an installation is late, and again before the first entries arrive.
func (s *succession) busy() {
	c, before := s.cluster, s.cluster.leadership()
	late, reply := context.WithCancel(context.Background())
	defer reply()
	installed := false
	defer s.intercept(replies, func(from *machine, e consensus.Exchange) (f consensus.Fate) {
		if from == s.behind && e.Kind == consensus.Installation {
			installed, f.Held = true, late.Done()
		}
		return f
	})()
	s.resume()
	if !s.within(3, func() bool { return installed }) {
		return
	}
	repeated, written := false, s.old.member.observer.AppliedBytes
	defer s.intercept(requests, func(_ *machine, e consensus.Exchange) consensus.Fate {
		toBehind := e.To == s.behind.member.id
		repeated = repeated || toBehind && e.Kind == consensus.Checkpoint
		return consensus.Fate{Lost: toBehind && e.Kind == consensus.Entries}
	})()
	start := written()
	s.overflowLog()
	s.overflowLog()
	time.Sleep(deal[time.Duration](c.plan, 9, 0, 0, 2, tokenTimeouts+5) * c.plan.timeout) // simulated time: the reply is late
	backlog := written() - start
	reply()
	time.Sleep(s.pace) // the reply arrives
	s.overflowLog()
	time.Sleep(c.plan.timeout) // the leader retries, and finds what its log lacks
	// A leader may give up a backlog that has doubled, and clients write too.
	if c.leadership() != before || written()-start > backlog*7/4 {
		return
	}
	if sizes := c.plan.sizes; backlog > sizes.trailing && written()-start > backlog+sizes.snapshot {
		c.reach(stateBacklog)
	}
	if repeated {
		c.failf(ruleOneCheckpoint, "%s has sent %s another", s.old, s.behind)
	}
}

// overflowLog makes the leader take a snapshot that keeps no earlier entry as trailing log.
func (s *succession) overflowLog() {
	sizes := s.cluster.plan.sizes
	for range 4 {
		s.within(1, s.writeBytes(s.old, (sizes.snapshot+sizes.trailing)/3+sizes.segment))
	}
}

func (s *succession) intercept(d direction, hit func(*machine, consensus.Exchange) consensus.Fate) (heal func()) {
	return s.cluster.addMessageFault(&messageFault{direction: d, chances: allMessages(), dice: s.dice, hit: hit})
}
