// SPDX-License-Identifier: Apache-2.0

// Package quorum tells from the members' statuses which of them can commit now. The
// leader decides who lags (raft.Node.Lagging), so the disk policy of every member,
// cleatctl status and the hook of the Helm chart all count the same majority.
package quorum

import "github.com/cleatd/cleat/admin"

// CanCommit reports whether a member would acknowledge a new entry at once. Its status is
// nil if it does not respond.
func CanCommit(member *admin.StatusResponse, report *admin.LagReport) bool {
	return member != nil && !member.GetSpace().GetStalled() && Lag(member.GetMemberId(), report) == nil
}

// Lag returns the report's item on a member that lags, or nil.
func Lag(member uint64, report *admin.LagReport) *admin.Lag {
	for _, lag := range report.GetMembers() {
		if lag.GetMember() == member {
			return lag
		}
	}
	return nil
}

// Report returns the newest report in a status that has those of all members. It is nil
// during an election and just after it, and under a leader of an older version.
func Report(s *admin.StatusResponse) *admin.LagReport {
	var newest *admin.Raft
	for _, m := range s.GetMembers() {
		if r := m.GetStatus().GetRaft(); r.GetLagReport() != nil && r.GetTerm() >= newest.GetTerm() {
			newest = r
		}
	}
	return newest.GetLagReport()
}

// ReportOrEstimate is Report, or else lists those that lack what the member of s knew to be
// committed before it asked them. That may include one which is only a moment behind.
func ReportOrEstimate(s *admin.StatusResponse) *admin.LagReport {
	if report := Report(s); report != nil {
		return report
	}
	estimate := new(admin.LagReport)
	for _, m := range s.GetMembers() {
		if r := m.GetStatus().GetRaft(); r.GetReplaying() || max(r.GetLastIndex(), r.GetApplied()) < s.GetRaft().GetCommit() {
			estimate.Members = append(estimate.Members, &admin.Lag{Member: m.GetId()})
		}
	}
	return estimate
}
