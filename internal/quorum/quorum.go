// SPDX-License-Identifier: Apache-2.0

// Package quorum tells from the members' statuses which of them can commit now. The
// leader decides who lags (raft.Node.Lagging), so the disk policy of every member,
// cleatctl status and the hook of the Helm chart all count the same majority.
package quorum

import "github.com/cleatd/cleat/admin"

// CanCommit reports whether a member would acknowledge a new entry at once. A status is
// nil if its member does not respond. Leaders of older versions report no lag.
func CanCommit(member, leader *admin.StatusResponse) bool {
	return member != nil && !member.GetSpace().GetStalled() && Lag(member.GetMemberId(), leader) == nil
}

// Lag returns the leader's report on a member that lags, or nil.
func Lag(member uint64, leader *admin.StatusResponse) *admin.Lag {
	for _, lag := range leader.GetRaft().GetLagging() {
		if lag.GetMember() == member {
			return lag
		}
	}
	return nil
}

// Leader returns the leader's status from one that has those of all members, or nil. Of
// two members that claim to lead, it is the one with the higher term.
func Leader(s *admin.StatusResponse) (leader *admin.StatusResponse) {
	for _, m := range s.GetMembers() {
		if r := m.GetStatus().GetRaft(); r != nil && r.GetLeader() == m.GetId() && r.GetTerm() >= leader.GetRaft().GetTerm() {
			leader = m.GetStatus()
		}
	}
	return leader
}
