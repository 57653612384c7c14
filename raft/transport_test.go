// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/transport"
)

func TestTransport_HoldsEntriesForAnUnreachableMember(t *testing.T) {
	c := threeVoters(t)
	leader := c.leader()
	away := c.others(leader.config.Member)[0]
	leader.write(t, "before")
	c.isolate(away.config.Member, c.ids(), true)
	waits := func() error {
		if !leader.transport.IsUnreachable(hraft.Server{ID: away.id}) {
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
	if !receive(t, returned) {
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
	if err := three.transport.StartElection(three.id, hraft.ServerAddress(address(3))); err != nil {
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

// A member that sends a corrupt message loses its stream only.
func TestStreams_CloseAfterACorruptMessage(t *testing.T) {
	const entriesMark = 0xe1 // the first byte of a stream of entries
	c := threeVoters(t)
	leader := c.leader()
	other := c.others(leader.config.Member)[0]
	for name, sent := range map[string][]byte{
		"damage":            {entriesMark, 0, 0, 0, 3, 1, 2, 3},
		"an endless length": {entriesMark, 0xff, 0xff, 0xff, 0xff},
		"another format":    {entriesMark + 1, 0, 0, 0, 3, 1, 2, 3},
	} {
		s, err := other.config.Network.Dial(timeout(t), leader.config.Member, address(leader.config.Member))
		if err != nil {
			t.Fatal(err)
		}
		if err := s.SetDeadline(time.Now().Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
		_, wrote := s.Write(sent)
		n, err := s.Read(make([]byte, 1))
		if n != 0 || err == nil {
			t.Errorf("%s: it answers %d bytes, %v (%v)", name, n, err, wrote)
		}
		_ = s.Close() // the other end is closed
	}
	leader.write(t, "after")
	c.agree(t, "after")
}

// hraft's own messages with the commit index are an hour apart here.
func TestCommitBroadcast_ReachesFollowers(t *testing.T) {
	c := newCluster(t)
	c.with = func(o *Config) { steady(o); o.faults.commitTimeout = time.Hour }
	c.start(1)
	c.join(2)
	c.promote(2)
	c.join(3) // a learner has no callers
	var want []string
	for i := range 30 {
		want = append(want, fmt.Sprint(i))
		c.members[uint64(1+i%2)].write(t, want[i])
		c.agree(t, want...)
	}
}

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

// Otherwise a deposed leader that cannot deliver a checkpoint keeps its lease, and refuses
// the pre-votes of the only other member that runs.
func TestHeartbeat_FailsAtAMemberOfALaterTerm(t *testing.T) {
	c := newCluster(t)
	one, two := c.start(1), c.start(2) // without a configuration, two gets no other messages
	one.sync(t)
	send := func() error {
		heartbeat := &hraft.AppendEntriesRequest{RPCHeader: one.transport.Header(), Term: one.raft.CurrentTerm()}
		return one.transport.AppendEntries(two.id, hraft.ServerAddress(address(2)), heartbeat, new(hraft.AppendEntriesResponse))
	}
	if err := send(); err != nil {
		t.Fatalf("in the same term: %v", err)
	}
	vote := &hraft.RequestVoteRequest{RPCHeader: one.transport.Header(), Term: one.raft.CurrentTerm() + 1, LeadershipTransfer: true}
	if err := one.transport.RequestVote(two.id, hraft.ServerAddress(address(2)), vote, new(hraft.RequestVoteResponse)); err != nil {
		t.Fatal(err)
	}
	if err := send(); !errors.Is(err, transport.ErrDeposed) {
		t.Errorf("in a later term: %v, want %v", err, transport.ErrDeposed)
	}
}

func TestMayVote_DelaysVotesAndCandidacy(t *testing.T) {
	c := threeVoters(t)
	c.leader()
	c.kill(3)
	allowed := make(chan struct{})
	delayed, other := c.start(3, func(o *Config) { o.MayVote = allowed }), c.members[2]
	requests := func(from, to *member) map[string]error {
		address, header := hraft.ServerAddress(to.config.Address), from.transport.Header()
		return map[string]error{
			"a vote": from.transport.RequestVote(to.id, address,
				&hraft.RequestVoteRequest{RPCHeader: header}, new(hraft.RequestVoteResponse)),
			"a pre-vote": from.transport.RequestPreVote(to.id, address,
				&hraft.RequestPreVoteRequest{RPCHeader: header}, new(hraft.RequestPreVoteResponse)),
		}
	}
	for _, pair := range [][2]*member{{other, delayed}, {delayed, other}} {
		for what, err := range requests(pair[0], pair[1]) {
			if err == nil || !strings.Contains(err.Error(), "may not vote yet") {
				t.Errorf("%s of member %d, asked by %d: %v", what, pair[1].config.Member, pair[0].config.Member, err)
			}
		}
	}
	other.write(t, "x") // the delayed member gets entries all the same
	c.agree(t, "x")
	close(allowed)
	for _, pair := range [][2]*member{{other, delayed}, {delayed, other}} {
		for what, err := range requests(pair[0], pair[1]) {
			if err != nil {
				t.Errorf("%s of member %d, asked by %d: %v", what, pair[1].config.Member, pair[0].config.Member, err)
			}
		}
	}
}

// hraft gets applied commands without their data (storage/log_headers.go). The restarts
// leave the entries only on disk, in full segments.
func TestTransport_SendsAppliedEntriesWithTheirData(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			c := newCluster(t)
			c.with = func(o *Config) { o.LogStore, o.SegmentBytes = kind, 256<<10 }
			c.startVoters()
			away := c.others(c.leader().config.Member)[0].config.Member
			c.kill(away)
			for i, size := range []int{1, 600 << 10, 600 << 10, 1, 2 << 20, 1} {
				c.leader().write(t, strings.Repeat(fmt.Sprint(i), size))
			}
			for _, id := range c.ids() {
				c.kill(id)
				c.start(id)
			}
			back := c.start(away)
			c.agree(t)
			if back.state.installed > 0 {
				t.Error("it got a checkpoint instead of the entries")
			}
		})
	}
}
