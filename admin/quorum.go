// SPDX-License-Identifier: Apache-2.0

package admin

// This file tells from the members' statuses which of them can commit now. Only the leader
// decides who lags, so the disk policy of every member, cleatctl status and the hook of the
// Helm chart all count the same majority.

// CanCommit reports whether the member with this status would acknowledge a new entry at once.
// The status of a member that does not respond is nil.
func (s *StatusResponse) CanCommit(lagging *LagReport) bool {
	return s != nil && !s.GetSpace().GetStalled() && lagging.Of(s.GetMemberId()) == nil
}

// NewestLagReport returns the report of the highest term in a status that has those of all
// members. It is nil during an election and just after it, and under a leader of an older version.
func (s *StatusResponse) NewestLagReport() *LagReport {
	var newest *Raft
	for _, m := range s.GetMembers() {
		r := m.GetStatus().GetRaft()
		if r.GetLagReport() != nil && r.GetTerm() >= newest.GetTerm() {
			newest = r
		}
	}
	return newest.GetLagReport()
}

// Of returns the report's item on a member, or nil if that member does not lag.
func (r *LagReport) Of(member uint64) *Lag {
	for _, lag := range r.GetMembers() {
		if lag.GetMember() == member {
			return lag
		}
	}
	return nil
}
