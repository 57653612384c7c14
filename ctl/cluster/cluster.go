// SPDX-License-Identifier: Apache-2.0

// Package cluster answers questions about the members in an
// [admin.StatusResponse], which one member returns for the whole cluster.
//
// This is an implementation package. The supported Go API is client, cleattest
// and the protocols.
package cluster

import (
	"fmt"
	"math"

	"github.com/cleatd/cleat/admin"
)

// Member returns what is known of a member, nil if it is not in the list.
func Member(s *admin.StatusResponse, id uint64) *admin.MemberStatus {
	for _, m := range s.GetMembers() {
		if m.GetId() == id {
			return m
		}
	}
	return nil
}

// Name returns a member's name with its ID.
func Name(s *admin.StatusResponse, id uint64) string {
	if name := Member(s, id).GetName(); name != "" {
		return fmt.Sprintf("%s (%x)", name, id)
	}
	return fmt.Sprintf("member %x", id)
}

// Role returns leader, voter or learner, or announced for a member that has not
// joined yet.
func Role(s *admin.StatusResponse, m *admin.MemberStatus) string {
	switch {
	case m.GetAnnounced():
		return "announced"
	case m.GetId() == s.GetRaft().GetLeader():
		return "leader"
	case m.GetLearner():
		return "learner"
	}
	return "voter"
}

// Lag returns how many committed log entries a member has not applied yet. The
// commit index is the highest that any member knows.
func Lag(s, member *admin.StatusResponse) int64 {
	commit := s.GetRaft().GetCommit()
	for _, m := range s.GetMembers() {
		commit = max(commit, m.GetStatus().GetRaft().GetCommit())
	}
	return int64(min(commit-min(commit, member.GetRaft().GetApplied()), math.MaxInt64))
}
