// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"slices"
)

// loseMinority ends an episode by taking away all members but a bare majority. That
// probably needs the voter with the oldest log, or one that has just won or lost an election.
func (c *cluster) loseMinority(e episode, d dice) (majority []*machine, releases []func()) {
	var source *machine
	if e.until.event != "" {
		ctx, cancel := context.WithTimeout(context.Background(), e.length)
		defer cancel()
		c.logf("the episode ends at: %s", e.until.event)
		source = c.await(e.until, ctx.Done())
	}
	lost, needed := source, c.furthestBehind()
	switch {
	case e.until.event == elected && source != nil:
		lost, needed = nil, source
	case (e.until.event == loses || e.until.event == lingers) && source != nil:
		lost, needed = c.newestLeader(), source
	case e.until.event != "" && source == nil && c.newestLeader() != nil: // it may be stuck
		needed = c.newestLeader()
	}
	for range 3 {
		majority = c.bareMajority(lost, d)
		if slices.Contains(majority, needed) {
			break
		}
	}
	if e.until.event == "" || majority == nil || d.oneIn(8) {
		return majority, c.loseAllBut(majority, d)
	}
	c.logf("all but %v freeze", majority)
	for _, m := range c.members() {
		if !slices.Contains(majority, m) {
			releases = append(releases, m.freeze())
		}
	}
	return majority, releases
}

// newestLeader returns the member that leads in the newest term, even if it has committed
// nothing. It may return nil.
func (c *cluster) newestLeader() (newest *machine) {
	var term uint64
	for _, m := range c.members() {
		if r := m.running(); r != nil {
			if s := r.node.Status(); s.Leader == r.id && s.Term > term {
				newest, term = m, s.Term
			}
		}
	}
	return newest
}

// furthestBehind returns the voter with the oldest log, or nil.
func (c *cluster) furthestBehind() (oldest *machine) {
	for _, m := range c.members() {
		if m.role == voter && m.member != nil && (oldest == nil || oldest.member.observer.HasLogOf(m.member.observer)) {
			oldest = m
		}
	}
	return oldest
}

// freeze pauses cleatd on a machine without a watchdog. Its connections stay open, so
// nothing tells the others that it is gone.
func (m *machine) freeze() (thaw func()) {
	p, ready := m.process, m.ready
	if !p.Running() {
		return m.hold()
	}
	m.ready = false
	return together(p.Pause(), m.excuse(isLate), m.hold(), func() { m.ready = m.ready || ready && m.process == p })
}
