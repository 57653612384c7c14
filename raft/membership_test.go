// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

func TestLearner_HasNoVote(t *testing.T) {
	c := newCluster(t)
	c.start(1)
	c.join(2)
	c.leader().write(t, "x")
	c.agree(t, "x")
	if s := c.members[2].Status(); !s.Learner || s.Leader != 1 {
		t.Errorf("status %+v", s)
	}
	c.kill(2)
	c.members[1].write(t, "y") // a commit does not need the learner
	c.start(2)
	c.agree(t, "x", "y")
}

// A new member crashes while it receives the entries from before it was added.
func TestLearner_MayCrashWhileItCatchesUp(t *testing.T) {
	c := newCluster(t)
	c.start(1)
	for i := range 100 {
		c.members[1].write(t, fmt.Sprint(i))
	}
	for i := range 5 {
		m := c.start(2)
		if i == 0 {
			if err := c.members[1].AddLearner(timeout(t), 2, address(2)); err != nil {
				t.Fatal(err)
			}
		}
		last := m.Status().Last
		eventually(t, func() error {
			if now := m.Status(); now.Term == 0 || i > 0 && now.Last == last && last < 100 {
				return fmt.Errorf("nothing has come: %+v", now)
			}
			return nil
		})
		c.kill(2)
	}
	c.start(2)
	c.agree(t)
}

func TestMembership_RefusesInvalidChanges(t *testing.T) {
	c := threeVoters(t)
	m := c.members[2]
	ctx := timeout(t)
	if err := m.AddLearner(ctx, 3, "elsewhere"); !errors.Is(err, ErrWrongMember) {
		t.Errorf("a member added twice: %v", err)
	}
	if err := m.AddLearner(ctx, 4, address(3)); !errors.Is(err, ErrWrongMember) {
		t.Errorf("an address added twice: %v", err)
	}
	if err := m.Promote(ctx, 3); !errors.Is(err, ErrWrongMember) {
		t.Errorf("a voter promoted: %v", err)
	}
	if err := m.Remove(ctx, 9); !errors.Is(err, ErrWrongMember) {
		t.Errorf("an unknown member removed: %v", err)
	}
	if err := m.AddLearner(ctx, 4, address(4)); err != nil {
		t.Fatal(err)
	}
	if err := m.Promote(ctx, 4); !errors.Is(err, ErrLearnerNotReady) {
		t.Errorf("a learner that does not run promoted: %v", err)
	}
	c.kill(3)
	leader := c.leader()
	if err := leader.Remove(ctx, c.others(leader.config.Member)[0].config.Member); !errors.Is(err, ErrQuorumLoss) {
		t.Errorf("the quorum removed: %v", err)
	}
	if err := leader.Remove(ctx, 3); err != nil {
		t.Errorf("a dead member removed: %v", err)
	}
	c.leader().write(t, "goes on")
	c.agree(t, "goes on")
}

func TestRemove_RefusesTheLastVoter(t *testing.T) {
	c := newCluster(t)
	m := c.start(1)
	if err := m.Remove(timeout(t), 1); !errors.Is(err, ErrQuorumLoss) {
		t.Errorf("remove: %v, want ErrQuorumLoss", err)
	}
	m.write(t, "x")
}

func TestRemove_OfTheLeader(t *testing.T) {
	c := steadyVoters(t)
	c.agree(t)
	leader := c.leader()
	if err := leader.Remove(timeout(t), leader.config.Member); err != nil {
		t.Fatal(err)
	}
	delete(c.members, leader.config.Member)
	next := c.leader()
	next.write(t, "x")
	c.agree(t, "x")
	if got := next.Members(); len(got) != 2 || got[0].ID == leader.config.Member || got[1].ID == leader.config.Member {
		t.Errorf("members %+v after the removal of %d", got, leader.config.Member)
	}
}

// The leader is scripted, because a real one may stop replicating to the member
// before the removal is committed.
func TestRemove_IsReportedWhenItIsApplied(t *testing.T) {
	removed := make(chan struct{})
	l := newScriptedLeader(t, logstore.BoltDB, func(o *Config) { o.Removed = func() { close(removed) } })
	m := l.members[2]
	with, without := hraftConfiguration(1), hraftConfiguration(1)
	with.Servers = append(with.Servers, hraft.Server{ID: m.id, Address: hraft.ServerAddress(address(2)), Suffrage: hraft.Nonvoter})
	response, err := m.transport.HandleAppendEntries(&hraft.AppendEntriesRequest{
		RPCHeader: l.header(), Term: l.term, LeaderCommitIndex: 1,
		Entries: []*hraft.Log{
			{Index: 1, Term: l.term, Type: hraft.LogConfiguration, Data: hraft.EncodeConfiguration(with)},
			{Index: 2, Term: l.term, Type: hraft.LogConfiguration, Data: hraft.EncodeConfiguration(without)},
		},
	}, make(chan hraft.RPCResponse, 1))
	if err != nil || !response.Success {
		t.Fatalf("the configurations were refused: %v", err)
	}
	if err := m.awaitApplied(timeout(t), 1); err != nil {
		t.Fatal(err)
	}
	select {
	case <-removed:
		t.Fatal("a removal that is not committed was reported")
	default:
	}
	l.mustSend(2, 2, 2)
	receive(t, removed)
}

// Both learners lack only a few entries, but these may be gigabytes.
func TestPromote_RefusesALearnerThatHasNotCaughtUp(t *testing.T) {
	for name, delay := range map[string]func(*testing.T, *cluster) (release func()){
		"it waits for a checkpoint": func(t *testing.T, c *cluster) func() {
			truncateLog(t, c.members[1], 1)
			two := c.start(2)
			two.snapshots.receiveSlot <- struct{}{}
			return func() { <-two.snapshots.receiveSlot }
		},
		"it waits for entries": func(_ *testing.T, c *cluster) func() {
			var gate sync.RWMutex
			gate.Lock()
			c.start(2, entriesWaitFor(&gate))
			return gate.Unlock
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			c.with = smallLog
			one := c.start(1)
			release := delay(t, c)
			if err := one.AddLearner(timeout(t), 2, address(2)); err != nil {
				t.Fatal(err)
			}
			if err := one.Promote(timeout(t), 2); !errors.Is(err, ErrLearnerNotReady) {
				t.Fatalf("promote: %v, want %v", err, ErrLearnerNotReady)
			}
			release()
			c.promote(2)
			one.write(t, "x")
		})
	}
}

func TestRemove_RefusesWhileTheMajorityNeedsALaggingVoter(t *testing.T) {
	c := newCluster(t)
	var gates [4]sync.RWMutex // by member
	c.with = func(o *Config) {
		o.ElectionTimeout = time.Second
		entriesWaitFor(&gates[o.Member])(o)
	}
	c.startVoters()
	leader := c.leader()
	others := c.others(leader.config.Member)
	gate := &gates[others[0].config.Member]
	gate.Lock() // it responds, but takes no entries
	leader.write(t, "x")
	if err := leader.Remove(timeout(t), others[1].config.Member); !errors.Is(err, ErrQuorumLoss) {
		t.Errorf("remove: %v, want %v", err, ErrQuorumLoss)
	}
	gate.Unlock()
	eventually(t, func() error { return leader.Remove(timeout(t), others[1].config.Member) })
}
