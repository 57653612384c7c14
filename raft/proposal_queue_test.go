// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"slices"
	"testing"
)

func proposalOf(size int) *proposal {
	return &proposal{command: make([]byte, size), done: make(chan outcome, 1)}
}

// busyQueue returns a queue with one submitted group.
func busyQueue(t *testing.T) (*proposalQueue, *group) {
	t.Helper()
	l := newProposalQueue()
	g, err := l.enqueue(proposalOf(1))
	if err != nil || g == nil {
		t.Fatalf("the first proposal got no group: %v", err)
	}
	l.setData(g, encodeGroup(g.proposals))
	return l, g
}

func enqueue(t *testing.T, l *proposalQueue, ps ...*proposal) {
	t.Helper()
	for _, p := range ps {
		if g, err := l.enqueue(p); g != nil || err != nil {
			t.Fatalf("did not have to wait: %v, %v", g, err)
		}
	}
}

func commitGroup(t *testing.T, l *proposalQueue, g *group) {
	t.Helper()
	l.setData(g, encodeGroup(g.proposals))
	if l.committed(g.data) != g {
		t.Fatal("the group's entry was not known")
	}
}

func TestProposalQueue_GroupsWaitingProposalsInOrder(t *testing.T) {
	l, first := busyQueue(t)
	a, b, c := proposalOf(1), proposalOf(2), proposalOf(3)
	enqueue(t, l, a, b, c)
	if l.nextGroup() != nil {
		t.Fatal("a second group went to the log before the first had come back")
	}
	commitGroup(t, l, first)
	g := l.nextGroup()
	if g == nil || !slices.Equal(g.proposals, []*proposal{a, b, c}) {
		t.Fatalf("group %v, want all waiting proposals in order", g)
	}
}

func TestProposalQueue_LimitsAGroupsSize(t *testing.T) {
	l, first := busyQueue(t)
	small, half, rest := proposalOf(10), proposalOf(maxGroupBytes/2), proposalOf(maxGroupBytes/2)
	huge, last := proposalOf(3*maxGroupBytes), proposalOf(1)
	enqueue(t, l, small, half, rest, huge, last)
	commitGroup(t, l, first)
	for i, want := range [][]*proposal{{small, half}, {rest}, {huge}, {last}} {
		g := l.nextGroup()
		if g == nil || !slices.Equal(g.proposals, want) {
			t.Fatalf("group %d has %v, want %v", i, g, want)
		}
		commitGroup(t, l, g)
		l.complete(g, make([][]byte, len(g.proposals)), 1)
	}
}

func TestProposalQueue_WaitsForSlowApplying(t *testing.T) {
	l, g := busyQueue(t)
	for range maxSubmittedGroups - 1 {
		commitGroup(t, l, g)
		p := proposalOf(1)
		next, err := l.enqueue(p)
		if err != nil || next == nil {
			t.Fatalf("the queue is ready, but the caller waits: %v", err)
		}
		g = next
	}
	commitGroup(t, l, g)
	enqueue(t, l, proposalOf(1))
	if l.nextGroup() != nil {
		t.Fatalf("more than %d groups are unanswered", maxSubmittedGroups)
	}
	l.complete(l.submitted[0], [][]byte{nil}, 1)
	if l.nextGroup() == nil {
		t.Fatal("no group was ready when a group was answered")
	}
}

func TestProposalQueue_WithdrawsAQueuedProposal(t *testing.T) {
	l, first := busyQueue(t)
	kept, withdrawn := proposalOf(1), proposalOf(1)
	enqueue(t, l, kept, withdrawn)
	err := l.withdraw(withdrawn, context.Canceled).err
	if !errors.Is(err, context.Canceled) || errors.Is(err, ErrUnknown) {
		t.Fatalf("err %v, want the context's, and nothing unknown about it", err)
	}
	commitGroup(t, l, first)
	if g := l.nextGroup(); len(g.proposals) != 1 || g.proposals[0] != kept {
		t.Fatalf("group %v, want only the remaining proposal", g.proposals)
	}
}

func TestProposalQueue_WithdrawnAfterSubmissionIsUnknown(t *testing.T) {
	l, g := busyQueue(t)
	err := l.withdraw(g.proposals[0], context.DeadlineExceeded).err
	if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, ErrUnknown) {
		t.Fatalf("err %v, want both the context's and ErrUnknown", err)
	}
	commitGroup(t, l, g)
	l.complete(g, [][]byte{nil}, 1) // does not wait for the caller
}

func TestProposalQueue_DrainsAfterClose(t *testing.T) {
	l, g := busyQueue(t)
	p := proposalOf(1)
	enqueue(t, l, p)
	l.close(ErrStopped)
	if _, err := l.enqueue(proposalOf(1)); !errors.Is(err, ErrStopped) {
		t.Fatalf("err %v, want ErrStopped", err)
	}
	commitGroup(t, l, g)
	l.complete(g, [][]byte{nil}, 1)
	select {
	case <-l.drained:
		t.Fatal("drained while a proposal waits")
	default:
	}
	g = l.nextGroup()
	commitGroup(t, l, g)
	l.complete(g, [][]byte{nil}, 1)
	receive(t, l.drained)
}

// hraft aborts proposals during a transfer without telling their outcome, so
// there must be none.
func TestProposalQueue_PauseRefusesNewProposals(t *testing.T) {
	l, g := busyQueue(t)
	p := proposalOf(1)
	enqueue(t, l, p)
	idle := l.pause()
	if _, err := l.enqueue(proposalOf(1)); !errors.Is(err, ErrNoLeader) {
		t.Errorf("join: %v, want ErrNoLeader", err)
	}
	if _, err := l.enqueueAll([]*proposal{proposalOf(1)}); !errors.Is(err, ErrNoLeader) {
		t.Errorf("join of another member's: %v, want ErrNoLeader", err)
	}
	for range 2 {
		select {
		case <-idle:
			t.Fatal("idle while a proposal is not answered")
		default:
		}
		commitGroup(t, l, g)
		l.complete(g, [][]byte{nil}, 1)
		g = l.nextGroup()
		if g == nil {
			break
		}
	}
	receive(t, idle)
	barrier := proposalOf(0)
	barrier.barrier = true
	if _, err := l.enqueue(barrier); err != nil {
		t.Errorf("a new leader's barrier was paused: %v", err)
	}
	l.resume()
	if _, err := l.enqueue(proposalOf(1)); err != nil {
		t.Errorf("join after the release: %v", err)
	}
}
