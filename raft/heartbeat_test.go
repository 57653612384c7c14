// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	hraft "github.com/hashicorp/raft"
)

// Each write of the followers takes longer than the election timeout.
func TestHeartbeat_KeepsTheLeaderOfFollowersWithSlowDisks(t *testing.T) {
	c, disks := newSlowDiskCluster(t)
	var first, last uint64
	for range 5 { // on a busy machine a leader may be replaced all the same
		leader := c.leader()
		for id, d := range disks {
			if id != leader.config.Member {
				d.set(nil, testElectionTimeout*5/4)
			}
		}
		first = leader.Status().Term
		for range 8 {
			_, _ = leader.Propose(timeout(t), []byte("x")) // its outcome is unknown if the leader changes
		}
		last = leader.Status().Term
		for _, d := range disks {
			d.set(nil, 0)
		}
		if first == last {
			break
		}
	}
	if first != last {
		t.Errorf("the term rose from %d to %d during 8 writes", first, last)
	}
	c.agree(t)
}

func TestHeartbeat_WaitsWhileOtherMessagesAreAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const silence = 100 * time.Millisecond
		leader := &transport{silence: silence, followers: map[hraft.ServerID]*follower{}, closed: make(chan struct{})}
		entry := &hraft.AppendEntriesRequest{Term: 2, PrevLogEntry: 7, PrevLogTerm: 1}
		start := time.Now()
		wait := func(want time.Duration, during func()) {
			t.Helper()
			sent := make(chan time.Duration)
			go func() {
				leader.awaitSilence("b", 2)
				sent <- time.Since(start)
			}()
			synctest.Wait()
			during()
			if at := <-sent; at != want {
				t.Errorf("the heartbeat was sent after %s, want %s", at, want)
			}
		}
		accept := func() { leader.noteReplicated("b", "", entry, true) }
		wait(0, func() {}) // nothing was accepted yet
		accept()
		wait(3*silence/2+silence, func() {
			for range 3 {
				time.Sleep(silence / 2)
				accept()
			}
		})
		wait(3*silence/2+silence, func() {}) // still silent
		accept()
		wait(3*silence, func() {
			time.Sleep(silence / 2)
			leader.noteReplicated("b", "", entry, false)
		})
	})
}

func TestHeartbeat_IsAnsweredForTheKnownLeaderOnly(t *testing.T) {
	c := steadyVoters(t)
	leader := c.leader()
	follower, third := c.others(leader.config.Member)[0], c.others(leader.config.Member)[1]
	term := follower.Status().Term
	for name, x := range map[string]struct {
		at, from *member
		term     uint64
		want     bool
	}{
		"the leader":               {follower, leader, term, true},
		"another member":           {follower, third, term, false},
		"the leader's older term":  {follower, leader, term - 1, false},
		"the leader's next term":   {follower, leader, term + 1, false},
		"a member beside a leader": {leader, third, term, false},
	} {
		request := &hraft.AppendEntriesRequest{RPCHeader: x.from.transport.header(), Term: x.term}
		reply := x.at.transport.answerHeartbeat(request)
		if (reply != nil) != x.want || reply != nil && (!reply.Success || reply.Term != x.term) {
			t.Errorf("%s: %+v, want an answer: %v", name, reply, x.want)
		}
	}
}

// Otherwise a deposed leader that cannot deliver a checkpoint keeps its lease, and refuses
// the pre-votes of the only other member that runs.
func TestHeartbeat_FailsAtAMemberOfALaterTerm(t *testing.T) {
	c := newCluster(t)
	one, two := c.start(1), c.start(2) // without a configuration, two gets no other messages
	one.sync(t)
	send := func() error {
		heartbeat := &hraft.AppendEntriesRequest{RPCHeader: one.transport.header(), Term: one.raft.CurrentTerm()}
		return one.transport.AppendEntries(two.id, hraft.ServerAddress(address(2)), heartbeat, new(hraft.AppendEntriesResponse))
	}
	if err := send(); err != nil {
		t.Fatalf("in the same term: %v", err)
	}
	vote := &hraft.RequestVoteRequest{RPCHeader: one.transport.header(), Term: one.raft.CurrentTerm() + 1, LeadershipTransfer: true}
	if err := one.transport.RequestVote(two.id, hraft.ServerAddress(address(2)), vote, new(hraft.RequestVoteResponse)); err != nil {
		t.Fatal(err)
	}
	if err := send(); !errors.Is(err, errDeposed) {
		t.Errorf("in a later term: %v, want %v", err, errDeposed)
	}
}
