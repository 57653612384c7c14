// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
)

// A leader learns of its loss late, above all after its process was paused. Node.Promote and
// Node.Remove would pass its request to the next leader, who cannot tell that the reasons for it are
// outdated. So a change that a leader decides on its own names the term, and is never forwarded.

// PromoteInTerm is [Node.Promote], but fails with ErrNoLeader unless this member leads in term.
func (n *Node) PromoteInTerm(ctx context.Context, term, member uint64) error {
	return n.membership.changeInTerm(ctx, term, promote, member)
}

// RemoveInTerm is [Node.Remove] for another member, but fails with ErrNoLeader unless this member
// leads in term.
func (n *Node) RemoveInTerm(ctx context.Context, term, member uint64) error {
	return n.membership.changeInTerm(ctx, term, remove, member)
}

// CheckCaughtUp returns nil if another member, voter or learner, has everything that is committed.
// It is the check that precedes a promotion, and only the leader can make it. ErrWrongMember: there
// is no such member. ErrLearnerNotReady: it does not respond, or lacks too much of the log.
func (n *Node) CheckCaughtUp(ctx context.Context, member uint64) error {
	if _, err := n.requireLeadership(ctx); err != nil {
		return err
	}
	s, known := n.server(member)
	if !known {
		return fmt.Errorf("%w: %s is not in the cluster", ErrWrongMember, serverID(member))
	}
	return n.membership.awaitCaughtUp(ctx, s)
}

func (m *membership) changeInTerm(ctx context.Context, term uint64, op changeKind, member uint64) error {
	if err := m.beginChange(ctx); err != nil {
		return err
	}
	if m.raft.CurrentTerm() != term {
		m.endChange()
		return fmt.Errorf("%w: term %d is over", ErrNoLeader, term)
	}
	f, _, err := m.submitChange(ctx, op, member, "") // it requires the leadership
	if f == nil {
		m.endChange()
		return err
	}
	index, err := m.awaitChange(ctx, op, f)
	if err != nil {
		return err
	}
	return m.awaitApplied(ctx, index)
}
