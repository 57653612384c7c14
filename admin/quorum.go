// SPDX-License-Identifier: Apache-2.0

package admin

import "slices"

// This file tells from the members' statuses which of them can commit now. Only the leader
// decides who lags, so the disk policy of every member, cleatctl status, maintenance turns and
// the hook of the Helm chart all count the same majority.

// CanCommit reports whether the member with this status would acknowledge a new entry at once.
// The status of a member that does not respond is nil.
func (s *StatusResponse) CanCommit(lagging *LagReport) bool {
	return s != nil && !s.GetSpace().GetStalled() && lagging.Of(s.GetMemberId()) == nil
}

// NewestLagReport returns the report of the highest term in a status that has those of all
// members. It is nil during an election and just after it.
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

// FewestWithSpare is the lowest number of voters of which one can be spared.
const FewestWithSpare = 3

// Quorum describes the voters of a cluster at the time of a status.
type Quorum struct {
	Voters int

	// Ready has the IDs of the voters that can commit now, except those that are corrupt or leaving.
	// These may be removed at any moment, so they count as stopped. That is on the safe side: a
	// majority of the voters is also a majority of those that remain.
	Ready []uint64
}

// Quorum counts the voters in a status that has those of all members.
func (s *StatusResponse) Quorum() (q Quorum) {
	lagging := s.lagReportOrEstimate()
	for _, m := range s.GetMembers() {
		if m.GetLearner() || m.GetAnnounced() {
			continue
		}
		q.Voters++
		if m.GetStatus().CanCommit(lagging) && !m.IsCorrupt() && !m.GetLeaving() {
			q.Ready = append(q.Ready, m.GetId())
		}
	}
	return q
}

// Majority returns the number of voters that a commit needs.
func (q Quorum) Majority() int { return q.Voters/2 + 1 }

// Margin returns how many more of the ready voters may fail if the given members stop. It is
// negative if the others have no quorum.
func (q Quorum) Margin(stopping ...uint64) int {
	margin := -q.Majority()
	for _, id := range q.Ready {
		if !slices.Contains(stopping, id) {
			margin++
		}
	}
	return margin
}

// CanSpare reports whether a majority of the voters can commit now without the given members.
func (q Quorum) CanSpare(stopping ...uint64) bool { return q.Margin(stopping...) >= 0 }

// lagReportOrEstimate returns the leader's report. Without one, it lists the members that lack
// what the member of s knew to be committed before it asked them. That may include one which is
// only a moment behind.
func (s *StatusResponse) lagReportOrEstimate() *LagReport {
	if report := s.NewestLagReport(); report != nil {
		return report
	}
	estimate := new(LagReport)
	for _, m := range s.GetMembers() {
		r := m.GetStatus().GetRaft()
		if r.GetReplaying() || max(r.GetLastIndex(), r.GetApplied()) < s.GetRaft().GetCommit() {
			estimate.Members = append(estimate.Members, &Lag{Member: m.GetId()})
		}
	}
	return estimate
}
