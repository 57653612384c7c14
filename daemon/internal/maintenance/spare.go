// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/state"
)

// whyNeeded returns why the cluster cannot spare the member that has reported s, or "" if it can.
// registry is the member registry, and inRepair are the members that a repair has removed from it.
//
// The test is [admin.Quorum.CanSpare]. A voter that is corrupt or leaving counts as stopped,
// because it may be removed at any moment. That is on the safe side: a majority of the voters is
// also a majority of those that remain.
//
// A cluster of fewer than three voters can never spare one, so waiting would not help. But it does
// help while such a cluster is about to have three, as in the middle of a repair.
func whyNeeded(s *admin.StatusResponse, registry, inRepair []state.Member) string {
	if s.GetRaft().GetLearner() {
		return ""
	}
	q := s.Quorum()
	if q.Voters < admin.FewestWithSpare {
		expected := expectedVoters(s, inRepair)
		if q.Voters+len(expected) < admin.FewestWithSpare {
			return ""
		}
		return neededWhile(expected)
	}
	stopping := []uint64{s.GetMemberId()}
	var causes []string
	for _, m := range s.GetMembers() {
		if m.GetId() == s.GetMemberId() || m.GetLearner() || m.GetAnnounced() {
			continue
		}
		leaving := slices.ContainsFunc(registry, func(r state.Member) bool { return r.ID == m.GetId() && r.Leaving })
		if cause := unfitness(m, q, leaving); cause != "" {
			stopping = append(stopping, m.GetId())
			causes = append(causes, nameOf(m)+" "+cause)
		}
	}
	if q.CanSpare(stopping...) {
		return ""
	}
	return neededWhile(causes)
}

// unfitness says why the quorum cannot count on a voter, or is "" if it can.
func unfitness(m *admin.MemberStatus, q admin.Quorum, leaving bool) string {
	switch {
	case m.GetCorrupt() != nil || m.GetStatus().GetCorrupt():
		return "is corrupt"
	case m.GetStatus() == nil:
		return "does not respond"
	case leaving:
		return "is being removed"
	case m.GetStatus().GetSpace().GetStalled():
		return "has a full disk"
	case !slices.Contains(q.Ready, m.GetId()):
		return "is catching up"
	}
	return ""
}

// expectedVoters describes the members that are to vote, and lack the data for that. A learner
// that has caught up counts only if a seat is free, as between the two steps of an exchange.
// Otherwise it may never be promoted.
func expectedVoters(s *admin.StatusResponse, inRepair []state.Member) (causes []string) {
	for _, m := range inRepair {
		causes = append(causes, m.Name+" is being repaired")
	}
	for _, m := range s.GetMembers() {
		if !m.GetLearner() || m.GetLearnerForGood() || m.GetAnnounced() {
			continue
		}
		own := m.GetStatus()
		switch {
		case s.IsFull():
		case own.GetRaft().GetCatchingUp() || !own.CanCommit(s.NewestLagReport()):
			causes = append(causes, nameOf(m)+" has joined and has not caught up")
		case s.Seats() >= admin.FewestWithSpare:
			causes = append(causes, nameOf(m)+" is about to become a voter")
		}
	}
	return causes
}

func neededWhile(causes []string) string {
	slices.Sort(causes)
	return "the quorum needs this member while " + strings.Join(causes, " and ")
}

func nameOf(m *admin.MemberStatus) string { return cmp.Or(m.GetName(), hexid.Padded(m.GetId())) }
