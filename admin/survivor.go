// SPDX-License-Identifier: Apache-2.0

package admin

import "slices"

// This file ranks the members of a cluster that has lost its quorum. The advice of cleatctl
// status and the refusal of a recovery both follow it, so that they agree.

// IsCorrupt reports whether a member is known to be corrupt, whether it still runs or not.
func (m *MemberStatus) IsCorrupt() bool {
	return m.GetCorrupt() != nil || m.GetStatus().GetCorrupt()
}

// LogEnd returns the last entry of a member's log; zero if it is unknown.
func (m *MemberStatus) LogEnd() (term, index uint64) {
	if c := m.GetCorrupt(); c != nil {
		return c.GetLastTerm(), c.GetLastIndex()
	}
	r := m.GetStatus().GetRaft()
	return r.GetLastTerm(), r.GetLastIndex()
}

// CompareLogs orders members by their logs. Of two equal logs, that of a corrupt member is less.
func CompareLogs(a, b *MemberStatus) int {
	rank := func(m *MemberStatus) []uint64 {
		term, index := m.LogEnd()
		if m.IsCorrupt() {
			return []uint64{term, index, 0}
		}
		return []uint64{term, index, 1}
	}
	return slices.Compare(rank(a), rank(b))
}

// RecoveryCandidates returns the members that respond and may be the best one to recover.
func RecoveryCandidates(members []*MemberStatus) []*MemberStatus {
	skipCorrupt := intactVoterHasAllWrites(members)
	return slices.DeleteFunc(slices.Clone(members), func(m *MemberStatus) bool {
		responds := m.GetStatus() != nil || m.GetCorrupt() != nil
		return !responds || skipCorrupt && m.IsCorrupt()
	})
}

// intactVoterHasAllWrites reports whether an intact one of exactly two voters responds. A commit
// needs both, so whatever only another member's log has was never acknowledged. That does not
// hold if a third member could become a voter: the other voter may have promoted it, and
// committed with it, without this one. A permanent learner is never promoted.
func intactVoterHasAllWrites(members []*MemberStatus) bool {
	voters, intact := 0, false
	for _, m := range members {
		switch {
		case m.GetLearner() && m.GetLearnerForGood():
		case m.GetLearner(), m.GetAnnounced():
			return false
		default:
			voters++
			_, index := m.LogEnd()
			intact = intact || index > 0 && !m.IsCorrupt() && !m.GetStatus().GetRaft().GetIncomplete()
		}
	}
	return voters == 2 && intact
}
