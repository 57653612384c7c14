// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"slices"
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
	// it was started. It ends, for good, when they are applied again or
	// AwaitReadIndex succeeds. Both need a leader.
	Replaying bool
}

// Status never waits.
func (n *Node) Status() Status {
	_, leader := n.raft.LeaderWithID()
	s := Status{
		Member: n.config.Member, Leader: memberOf(leader), Term: n.raft.CurrentTerm(),
		Commit: n.commitIndex(), Applied: n.progress.applied.Load(),
		First: n.store.Log.CachedFirstIndex(), Last: n.raft.LastIndex(), Replaying: n.replaying(),
	}
	self, known := n.server(n.config.Member)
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

// Members never waits. The configuration that it reads may not be committed
// yet, and an address that a member has announced overrides the one in it. After
// AwaitReadIndex it has every change that was committed before that call.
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

// configuration returns the newest one, which the caller must not change.
func (n *Node) configuration() hraft.Configuration {
	if checkpoint := n.store.Installation.Replacing(); checkpoint != nil {
		return checkpoint.Configuration
	}
	return n.raft.GetConfiguration().Configuration()
}

// servers returns a copy of the newest configuration.
func (n *Node) servers() []hraft.Server { return slices.Clone(n.configuration().Servers) }

// server finds a member in the newest configuration.
func (n *Node) server(member uint64) (hraft.Server, bool) {
	id := serverID(member)
	for _, s := range n.servers() {
		if s.ID == id {
			return s, true
		}
	}
	return hraft.Server{}, false
}

// soleVoter says whether this member is the only voter. In raft the newest
// configuration in the log counts, committed or not.
func (n *Node) soleVoter() bool {
	voters, self := 0, false
	for _, s := range n.configuration().Servers {
		if s.Suffrage != hraft.Voter {
			continue
		}
		voters++
		self = self || s.ID == n.id
	}
	return voters == 1 && self
}

// leader returns the leader that this member knows, or zero.
func (n *Node) leader() uint64 {
	_, id := n.raft.LeaderWithID()
	return memberOf(id)
}

// commitIndex returns the newest committed index. hraft's own may include
// entries that this member has not fsynced yet; whatever was acknowledged is
// below both.
func (n *Node) commitIndex() uint64 { return min(n.raft.CommitIndex(), n.store.Log.FirstUnsynced()-1) }

// memberOf is the inverse of serverID; it returns zero for an empty id.
func memberOf(id hraft.ServerID) uint64 {
	member, err := strconv.ParseUint(string(id), 16, 64)
	if err != nil {
		return 0
	}
	return member
}
