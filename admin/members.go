// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"fmt"
	"math"
)

// Member returns what a status that has those of all members says of one, or nil if it lists no such member.
func (s *StatusResponse) Member(id uint64) *MemberStatus {
	for _, m := range s.GetMembers() {
		if m.GetId() == id {
			return m
		}
	}
	return nil
}

// MemberName returns a member's name with its ID, for messages.
func (s *StatusResponse) MemberName(id uint64) string {
	if name := s.Member(id).GetName(); name != "" {
		return fmt.Sprintf("%s (%x)", name, id)
	}
	return fmt.Sprintf("member %x", id)
}

// Unapplied returns how many committed log entries a member has not applied yet. The
// commit index is the highest that any member in s knows.
func (s *StatusResponse) Unapplied(member *StatusResponse) int64 {
	commit := s.GetRaft().GetCommit()
	for _, m := range s.GetMembers() {
		commit = max(commit, m.GetStatus().GetRaft().GetCommit())
	}
	return int64(min(commit-min(commit, member.GetRaft().GetApplied()), math.MaxInt64))
}
