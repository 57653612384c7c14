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
