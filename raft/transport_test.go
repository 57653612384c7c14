// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync/atomic"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"
)

func entries(sizes ...int) (list []*hraft.Log) {
	for i, size := range sizes {
		list = append(list, &hraft.Log{Index: uint64(11 + i), Data: make([]byte, size)})
	}
	return list
}

// A follower commits up to the index in a message, whatever its log contains
// there.
func TestTrimRequest_LimitsTheCommitIndex(t *testing.T) {
	const all = math.MaxUint64
	for name, c := range map[string]struct {
		entries                           []*hraft.Log
		claimed, unsettled, count, claims uint64
	}{
		"all of it is committed":     {entries(1, 1), 12, all, 2, 12},
		"less is committed":          {entries(1, 1), 11, all, 2, 11},
		"more was committed since":   {entries(1, 1), 20, all, 2, 12},
		"nothing but what is before": {nil, 20, all, 0, 10},
		"what was cut off":           {entries(1, maxMessageBytes, 1), 13, all, 1, 11},
		"less is on the own disk":    {entries(1, 1), 12, 12, 2, 11},
		"one large entry":            {entries(maxMessageBytes + 1), 11, all, 1, 11},
	} {
		args := &hraft.AppendEntriesRequest{PrevLogEntry: 10, Entries: c.entries, LeaderCommitIndex: c.claimed}
		trimRequest(args, c.unsettled)
		if args.LeaderCommitIndex != c.claims || uint64(len(args.Entries)) != c.count {
			t.Errorf("%s: %d entries, %d committed, want %d and %d",
				name, len(args.Entries), args.LeaderCommitIndex, c.count, c.claims)
		}
	}
}

func TestTransport_HoldsEntriesForAnUnreachableMember(t *testing.T) {
	c := threeVoters(t)
	leader := c.leader()
	away := c.others(leader.config.Member)[0]
	leader.write(t, "before")
	c.isolate(away.config.Member, c.ids(), true)
	waits := func() error {
		leader.transport.unreachableMu.Lock()
		defer leader.transport.unreachableMu.Unlock()
		if leader.transport.unreachable[away.id] == nil {
			return errors.New("the leader does not know that the member is away")
		}
		return nil
	}
	eventually(t, waits)
	leader.write(t, "while it is away")
	var back atomic.Bool
	returned := make(chan bool)
	go func() {
		args := &hraft.AppendEntriesRequest{Term: leader.Status().Term, PrevLogEntry: 1}
		_ = leader.transport.AppendEntries(away.id, hraft.ServerAddress(away.config.Address), args, &hraft.AppendEntriesResponse{})
		returned <- back.Load()
	}()
	pause(testElectionTimeout)
	back.Store(true)
	c.isolate(away.config.Member, c.ids(), false)
	if !<-returned {
		t.Error("entries did not wait for a heartbeat")
	}
	c.agree(t, "before", "while it is away")
}

// hraft recognizes a candidate by what it takes for its address. Two members
// that exchange their addresses must not both get a vote in one term.
func TestTransport_UsesIdsAsAddresses(t *testing.T) {
	c := newCluster(t)
	m := c.start(1)
	if got := m.transport.LocalAddr(); got != hraft.ServerAddress(serverID(1)) {
		t.Errorf("local address %s", got)
	}
	if got := string(m.transport.EncodePeer(serverID(2), "elsewhere")); got != string(serverID(2)) {
		t.Errorf("address of another member %s", got)
	}
}

// Member 3 has an election timeout of an hour, but accepts a candidate once the
// leader was silent for the normal one.
func TestVoteRequest_AcceptedAfterTheLeaderWasSilent(t *testing.T) {
	c := newCluster(t)
	c.start(1)
	c.with = func(o *Config) {
		if o.Member == 3 {
			o.ElectionTimeout, o.faults.leaderTimeout = time.Hour, testElectionTimeout
		}
	}
	for id := uint64(2); id <= 3; id++ {
		c.join(id)
		c.promote(id)
	}
	c.members[1].write(t, "a")
	eventually(t, func() error { // with a shorter log member 2 would not get the vote
		two, three := c.members[2].Status(), c.members[3].Status()
		if two.Last != three.Last || two.Last != c.members[1].Status().Last {
			return fmt.Errorf("the logs end at %d and %d", two.Last, three.Last)
		}
		return nil
	})
	c.kill(1)
	eventually(t, func() error {
		if two, three := c.members[2].Status(), c.members[3].Status(); two.Leader != 2 || three.Leader != 2 {
			return fmt.Errorf("%d leads: %+v, %+v, which heard a leader %v ago", two.Leader, two, three, time.Since(c.members[3].raft.LastContact()))
		}
		return nil
	})
}

// Members 2 and 3 campaign in one term, and 2 wins. Member 3 remains a candidate,
// because its election began with a transfer.
func TestVoteRequest_AcceptedByACandidateWhoseLeaderIsSilent(t *testing.T) {
	c := newCluster(t)
	c.with = func(o *Config) {
		if o.Member == 3 {
			o.ElectionTimeout, o.faults.leaderTimeout = time.Hour, testElectionTimeout
		}
	}
	c.startVoters()
	one, two, three := c.members[1], c.members[2], c.members[3]
	one.write(t, "a")
	c.agree(t, "a")
	c.isolate(3, c.ids(), true)
	if _, err := ask[hraft.TimeoutNowResponse](three.transport, hraft.RPC{Command: &hraft.TimeoutNowRequest{RPCHeader: one.transport.header()}}); err != nil {
		t.Fatal(err)
	}
	eventually(t, func() error { return one.TransferLeadership(timeout(t), 2) })
	two.write(t, "b")
	c.isolate(3, c.ids(), false)
	c.agree(t, "a", "b")
	c.kill(2)
	eventually(t, func() error {
		if leader := three.Status().Leader; leader != 1 {
			return fmt.Errorf("member 3 is a %s, and follows %d", three.raft.State(), leader)
		}
		return nil
	})
}

// Member 2 does not know that 3 was promoted. It lacks that entry, so 3 does
// not vote for it, and 3 needs its vote.
func TestVoteRequest_OfARecentlyPromotedMember(t *testing.T) {
	c := newCluster(t)
	c.start(1)
	c.join(2)
	c.promote(2)
	c.join(3)
	c.members[1].write(t, "a")
	c.agree(t, "a")
	c.testNetwork.setCut(1, 2, true)
	c.promote(3)
	if c.members[2].Status().Last >= c.members[3].Status().Last {
		t.Fatal("member 2 knows of the promotion")
	}
	c.kill(1)
	c.members[2].write(t, "b")
	if leader := c.members[2].Status().Leader; leader != 3 {
		t.Errorf("%d leads, want 3", leader)
	}
}

// A member that does not hear the leader must not depose it.
func TestVoteRequest_RejectedWhileTheLeaderIsHeard(t *testing.T) {
	log := new(logBuffer)
	c := newCluster(t)
	c.with = func(o *Config) {
		steady(o)
		o.Logger = slog.New(slog.NewTextHandler(log, nil))
		if o.Member == 3 {
			o.ElectionTimeout = testElectionTimeout
		}
	}
	c.startVoters()
	eventually(t, func() error {
		if members := c.members[3].Members(); len(members) < 3 || members[2].Learner {
			return errors.New("member 3 does not know that it has a vote")
		}
		return nil
	})
	leader := c.members[1]
	term := leader.Status().Term
	before := log.count("rejecting pre-vote request since we have a leader")
	c.testNetwork.setCut(1, 3, true)
	eventually(t, func() error {
		if log.count("rejecting pre-vote request since we have a leader") < before+3 {
			return errors.New("it was not refused yet")
		}
		return nil
	})
	leader.write(t, "x")
	if now := leader.Status(); now.Term != term || now.Leader != 1 {
		t.Errorf("%d leads in term %d, want 1 in %d", now.Leader, now.Term, term)
	}
}
