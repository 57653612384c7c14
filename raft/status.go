// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"strconv"

	hraft "github.com/hashicorp/raft"
)

// Status is a member's view of the cluster at one moment.
type Status struct {
	Member, Leader  uint64 // Leader is zero when none is known
	Term            uint64
	Commit, Applied uint64 // indexes; Applied is at least the machine's AppliedIndex
	First, Last     uint64 // indexes in the log
	Learner         bool   // has no vote, or none yet

	// Replaying: the machine may lack entries that this member had applied before
	// it was started, or that precede its admission. It becomes false, and stays so, once
	// the member has applied those entries or AwaitReadIndex has succeeded. Neither
	// happens without a leader.
	Replaying bool
	// CatchingUp is the second of these reasons: the member has joined, and its machine
	// may still be empty. It implies Replaying.
	CatchingUp bool
	// CheckpointBytes is how much of the last checkpoint has arrived at this member.
	CheckpointBytes int64
}

// Status returns this member's view of the cluster. It never waits.
func (n *Node) Status() Status {
	s := n.status()
	s.CatchingUp = n.replay.catchingUp()
	s.Replaying = s.CatchingUp || n.replay.replaying()
	s.CheckpointBytes = n.snapshots.received.Load()
	return s
}

// status returns every field except the last three.
func (c *core) status() Status {
	s := Status{
		Member: c.config.Member, Leader: c.leader(), Term: c.raft.CurrentTerm(),
		Commit: c.commitIndex(), Applied: c.progress.applied.Load(),
		First: c.store.Log.CachedFirstIndex(), Last: c.raft.LastIndex(),
	}
	self, known := c.server(c.config.Member)
	s.Learner = !known || self.Suffrage != hraft.Voter
	return s
}

// Member is a member of the cluster in the newest configuration of this
// member's log.
type Member struct {
	ID      uint64
	Address string // where other members reach it
	Learner bool   // takes part without a vote
}

// Members returns the members, and never waits. The configuration that it reads may not
// be committed yet, and an address that a member has announced overrides the
// configured one. After AwaitReadIndex the result has every change that was committed
// before that call.
func (n *Node) Members() []Member {
	var members []Member
	for _, s := range n.servers() {
		m := memberFrom(s)
		m.Address = n.addresses.resolve(s.ID, s.Address)
		members = append(members, m)
	}
	return members
}

func memberFrom(s hraft.Server) Member {
	return Member{ID: memberOf(s.ID), Address: lastAddress(s.Address), Learner: s.Suffrage != hraft.Voter}
}

// memberOf is the inverse of serverID; it returns zero for an empty id.
func memberOf(id hraft.ServerID) uint64 {
	member, err := strconv.ParseUint(string(id), 16, 64)
	if err != nil {
		return 0
	}
	return member
}
