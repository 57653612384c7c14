// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/raft"
)

// removal is how the cluster was before anybody asked to remove a member. The leader
// checks its followers later than that, so it can only have required more.
type removal struct {
	member uint64
	commit uint64
	down   []*member // they had ended
	wiped  []uint64
}

// beginRemoval is called before a member may be removed.
func (c *cluster) beginRemoval(id uint64) {
	r := &removal{member: id, wiped: slices.Clone(c.fleet.wiped)}
	c.fleet.removals = append(c.fleet.removals, r)
	if len(c.fleet.removals) == 1 {
		go c.watchConfigurations()
	}
	for _, m := range c.members() {
		if m.member == nil {
			continue
		}
		r.commit = max(r.commit, m.member.state.AppliedIndex(), m.member.observer.Committed())
		if m.running() == nil {
			r.down = append(r.down, m.member)
		}
	}
}

// lacks reports whether a member cannot have acknowledged what was committed before the
// removal: it has been down ever since, or its log lacks the entry that marks the member
// as leaving.
func (c *cluster) lacks(id uint64, r *removal) bool {
	for _, m := range c.members() {
		switch {
		case m.member == nil || m.member.id != id:
		case m.running() == nil:
			return slices.Contains(r.down, m.member)
		default:
			return m.intact() && m.member.node.Status().Last <= r.commit
		}
	}
	return slices.Contains(r.wiped, id)
}

// watchConfigurations checks each removal of a voter soon after a leader has made it.
func (c *cluster) watchConfigurations() {
	var last leadership
	var before []uint64
	for ; ; time.Sleep(20 * time.Millisecond) {
		l := c.leadership()
		if l.machine == nil {
			continue
		}
		voters := l.machine.member.voters()
		if l == last {
			c.checkRemovals(l, before, voters)
		}
		last, before = l, voters
	}
}

func (c *cluster) checkRemovals(l leadership, before, voters []uint64) {
	for _, r := range c.fleet.removals {
		id := r.member
		if !slices.Contains(before, id) || slices.Contains(voters, id) || len(voters) != len(before)-1 {
			continue
		}
		c.checkRepairQuorum(id, voters)
		able := slices.DeleteFunc(slices.Clone(voters), func(v uint64) bool { return c.lacks(v, r) })
		if len(able) <= len(voters)/2 {
			c.failf(ruleQuorum, "%s has removed member %x, although of the voters %x only %x respond and have entry %d", l.machine, id, voters, able, r.commit+1)
		}
	}
}

// checkRemoved is called when a member exits as removed. Its removal is committed, so some
// other member has it.
func (c *cluster) checkRemoved(id uint64) {
	if !slices.ContainsFunc(c.members(), func(m *machine) bool { return m.member != nil && len(m.member.voters()) > 0 && !m.member.lists(id) }) {
		c.failf(ruleRemoval, "member %x has exited as removed, but all others list it", id)
	}
}

// lists reports whether the newest configuration of the member's log has a member.
func (m *member) lists(id uint64) bool {
	return slices.ContainsFunc(m.node.Members(), func(o raft.Member) bool { return o.ID == id })
}
