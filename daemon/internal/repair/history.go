// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"fmt"
)

// checkHistory reports whether this leader's log has the member's position, and so all of
// its history. It refuses a member that may have the only copy of committed entries.
func (s *Service) checkHistory(r Request) (found bool, refusal *Response) {
	end, err := s.Node.LogEnd()
	if err != nil {
		return false, new(waitf("the leader cannot read its log: %v", err))
	}
	at := r.Position
	if at.Term == 0 {
		return false, nil
	}
	// If the log begins later but in the same term, one leader has written both entries.
	index := max(at.Index, s.Node.Status().First)
	term := s.Node.TermAt(index)
	differs := at.Index > end.Index || term != 0 && (term < at.Term || term > at.Term && index == at.Index)
	if at.Compare(end) > 0 || r.Committed && differs {
		return false, &Response{Verdict: Outdated,
			Reason: fmt.Sprintf("the leader lacks entry %d of term %d, so this member may have the only copy of committed entries", at.Index, at.Term),
			Advice: "save its data with cleatd salvage (man cleatd-salvage)"}
	}
	return term == at.Term, nil
}
