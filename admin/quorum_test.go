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

func TestQuorum_DoesNotCountOnAVoterThatMayBeRemoved(t *testing.T) {
	s := &StatusResponse{Members: []*MemberStatus{
		{Id: 1, Status: new(StatusResponse)},
		{Id: 2, Status: &StatusResponse{Corrupt: true}},
		{Id: 3, Status: new(StatusResponse), Leaving: true},
	}}
	if q := s.Quorum(); q.Voters != 3 || len(q.Ready) != 1 || q.Ready[0] != 1 {
		t.Errorf("%+v", q)
	}
}

func TestIntendedVoters_AreTheSeatsOrTheHighestCount(t *testing.T) {
	members := []*MemberStatus{{Id: 1}, {Id: 2}, {Id: 3, Learner: true}, {Id: 4, Learner: true, LearnerForGood: true}}
	for name, c := range map[string]struct{ seats, seen, absent, want int }{
		"a learner is to vote":      {want: 3},
		"one has gone":              {seen: 4, want: 4},
		"one is to return":          {seen: 3, absent: 1, want: 4},
		"seats are free":            {seats: 5, want: 5},
		"the setting overrides all": {seats: 2, seen: 3, absent: 1, want: 2},
		"there are too many voters": {seats: 1, want: 2},
	} {
		s := &StatusResponse{Members: members, Voters: int64(c.seats)}
		if got := s.IntendedVoters(c.seen, c.absent); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
