// SPDX-License-Identifier: Apache-2.0

package admin

// Seats returns the number of voters that the cluster keeps, or 0 if every member may vote. That is
// the leader's setting voters, if the status has the leader's, and otherwise the member's own.
func (s *StatusResponse) Seats() int {
	for _, m := range s.GetMembers() {
		if m.GetId() == s.GetRaft().GetLeader() && m.GetStatus() != nil {
			return int(m.GetStatus().GetVoters())
		}
	}
	return int(s.GetVoters())
}

// IsFull reports whether no seat is free, so that a member which joins stays a standby. The status
// must have those of all members.
func (s *StatusResponse) IsFull() bool { return s.Seats() > 0 && s.Quorum().Voters >= s.Seats() }

// IntendedVoters returns how many voters the cluster is meant to have. In the middle of a replacement
// it has fewer, so only this number tells whether it is too small ever to spare one
// ([FewestWithSpare]). The status must have those of all members.
//
// With the setting voters, that is the number of seats, unless more members vote. Without it, it is
// the number of members that vote or are to vote, and at least seen: a caller that waits passes its
// last result, which so outlasts the gap between a member's removal and the arrival of its successor.
// absent counts the future voters that the caller knows of, and that the status does not list.
func (s *StatusResponse) IntendedVoters(seen, absent int) int {
	if seats := s.Seats(); seats > 0 {
		return max(seats, s.Quorum().Voters)
	}
	n := absent
	for _, m := range s.GetMembers() {
		if !m.GetLearnerForGood() || !m.GetLearner() && !m.GetAnnounced() {
			n++
		}
	}
	return max(n, seen)
}
