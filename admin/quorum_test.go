// SPDX-License-Identifier: Apache-2.0

package admin

import "testing"

func TestQuorum_CountsOnlyVotersThatCanCommit(t *testing.T) {
	up := func(id uint64) *MemberStatus {
		return &MemberStatus{Id: id, Status: &StatusResponse{MemberId: id, Raft: &Raft{Applied: 9}}}
	}
	behind, stalled, learner := up(4), up(5), up(6)
	behind.Status.Raft.Applied = 8
	stalled.Status.Space = &Space{Stalled: true}
	learner.Learner = true
	s := &StatusResponse{
		Raft:    &Raft{Commit: 9},
		Members: []*MemberStatus{up(1), up(2), up(3), behind, stalled, learner, {Id: 7, Announced: true}},
	}
	if q := s.Quorum(); q.Voters != 5 || q.Margin() != 0 || q.CanSpare(1) || !q.CanSpare(4, 5, 6) {
		t.Errorf("without the leader's report: %+v", q)
	}
	s.Members[0].Status.Raft.LagReport = new(LagReport)
	if q := s.Quorum(); q.Margin() != 1 || !q.CanSpare(1) || q.CanSpare(1, 4) {
		t.Errorf("the leader reports no lag: %+v", q)
	}
}
