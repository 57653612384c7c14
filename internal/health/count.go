// SPDX-License-Identifier: Apache-2.0

package health

import (
	"iter"
	"slices"

	"github.com/cleatd/cleat/admin"
)

// Count returns how often each problem concerns the member of a status, or its cluster. It leaves
// out those of other members, which count their own. It has only problems with an alert, because
// everybody may read the metrics, and others reveal the state of the cluster key. s may be nil.
func Count(s *admin.StatusResponse) map[*Problem]int {
	counts := map[*Problem]int{}
	for _, p := range table {
		if len(p.Alerts) > 0 {
			counts[p] = 0
		}
	}
	for p := range ownFindings(s) {
		if len(p.Alerts) > 0 {
			counts[p]++
		}
	}
	return counts
}

// CountMemberFaults counts, by check, those findings of [Count] that raise the alert CleatMemberFault.
// The checks disk and lag are always present.
func CountMemberFaults(s *admin.StatusResponse) map[string]int {
	counts := map[string]int{"disk": 0, "lag": 0}
	for p, finding := range ownFindings(s) {
		if slices.Contains(p.Alerts, "CleatMemberFault") {
			counts[finding.GetCheck()]++
		}
	}
	return counts
}

func ownFindings(s *admin.StatusResponse) iter.Seq2[*Problem, *admin.Notice] {
	return func(yield func(*Problem, *admin.Notice) bool) {
		if s == nil {
			return
		}
		own := slices.Clone(s.GetNotices())
		for _, f := range Judge(s, s.GetTime().AsTime()) {
			if f.Member == 0 || f.Member == s.GetMemberId() {
				own = append(own, f.Notice)
			}
		}
		for _, finding := range own {
			row := slices.IndexFunc(table, func(p *Problem) bool { return p.Code == finding.GetCode() })
			if row >= 0 && !yield(table[row], finding) {
				return
			}
		}
	}
}
