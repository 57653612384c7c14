// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"slices"
)

// loseMinority ends an episode by taking away all members but a bare majority. That
// probably needs the voter with the oldest log, or has a leader that was just elected.
func (c *cluster) loseMinority(e episode, d dice) (majority []*machine, releases []func()) {
	var source *machine
	if e.until.event != "" {
		ctx, cancel := context.WithTimeout(context.Background(), e.length)
		defer cancel()
		source = c.await(e.until, ctx.Done())
	}
	lost, needed := source, c.furthestBehind()
	if e.until.event == elected {
		lost, needed = nil, source
	}
	for range 3 {
		if majority = c.bareMajority(lost, d); slices.Contains(majority, needed) {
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
