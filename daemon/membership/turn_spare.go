// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
)

// whyNeeded returns why the cluster cannot spare the member that has reported s, or "" if it can.
// intended is the result of [admin.StatusResponse.IntendedVoters], and inRepair are the members that a
// repair has removed.
//
// The test is [admin.Quorum.CanSpare]. It is skipped only if the cluster is meant to have fewer than
// three voters: that one can never spare a voter, so waiting would not help. The present number does
// not tell. Three voters are two in the middle of a replacement or a repair, and the successor needs
// both in order to join.
func whyNeeded(s *admin.StatusResponse, intended int, inRepair []state.Member) string {
	q := s.Quorum()
	if s.GetRaft().GetLearner() || intended < admin.FewestWithSpare || q.CanSpare(s.GetMemberId()) {
		return ""
	}
	var causes []string
	for _, m := range s.GetMembers() {
		votes := !m.GetLearner() && !m.GetAnnounced()
		if votes && m.GetId() != s.GetMemberId() && !slices.Contains(q.Ready, m.GetId()) {
			causes = append(causes, nameOf(m)+" "+unfitness(m))
		}
	}
	if q.Voters < admin.FewestWithSpare {
		causes = append(causes, expectedVoters(s, inRepair)...)
	}
	if len(causes) > 0 {
		slices.Sort(causes)
		return neededWhile + strings.Join(causes, " and ")
	}
	advice := "run this command again"
	if s.Seats() > 0 {
		advice = "lower the setting voters"
	}
	return fmt.Sprintf("%sthe cluster has only %d of its %d voters; add a machine, or %s if the cluster is to stay smaller",
		neededWhile, q.Voters, intended, advice)
}

const neededWhile = "the quorum needs this member while "

// unfitness says why a voter is not ready.
func unfitness(m *admin.MemberStatus) string {
	switch {
	case m.IsCorrupt():
		return "is corrupt"
	case m.GetStatus() == nil:
		return "does not respond"
	case m.GetLeaving():
		return "is being removed"
	case m.GetStatus().GetSpace().GetStalled():
		return "has a full disk"
	}
	return "is catching up"
}

// expectedVoters describes the members that are to vote, and do not yet.
func expectedVoters(s *admin.StatusResponse, inRepair []state.Member) (causes []string) {
	for _, m := range inRepair {
		causes = append(causes, m.Name+" is being repaired")
	}
	for _, m := range s.GetMembers() {
		switch own := m.GetStatus(); {
		case m.GetLearnerForGood():
		case m.GetAnnounced():
			causes = append(causes, nameOf(m)+" was added and has not joined")
		case !m.GetLearner():
		case own.GetRaft().GetCatchingUp() || !own.CanCommit(s.NewestLagReport()):
			causes = append(causes, nameOf(m)+" has joined and has not caught up")
		default:
			causes = append(causes, nameOf(m)+" is about to become a voter")
		}
	}
	return causes
}

func nameOf(m *admin.MemberStatus) string { return cmp.Or(m.GetName(), hexid.Padded(m.GetId())) }
