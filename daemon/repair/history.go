// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"fmt"

	"github.com/cleatd/cleat/raft"
)

// checkHistory reports whether this leader's log has the entry at the member's position, and so all
// of the member's history. That is condition 1 in deletion.go. It refuses a member that may have
// the only copy of committed entries, whose data an operator should save first.
func (s *Service) checkHistory(r Request) (logHasPosition bool, refusal *Response) {
	end, err := s.Node.LogEnd()
	if err != nil {
		return false, new(waitf("the leader cannot read its log: %v", err))
	}
	positionUnknown := r.Position.Term == 0
	if positionUnknown {
		return false, nil
	}
	index := max(r.Position.Index, s.Node.Status().First)
	log := leaderLog{end: end, nearest: raft.LogEnd{Term: s.Node.TermAt(index), Index: index}}
	if log.mayLackCommitted(r) {
		return false, &Response{
			Verdict: Outdated,
			Reason: fmt.Sprintf("the leader lacks entry %d of term %d, "+
				"so this member may have the only copy of committed entries", r.Position.Index, r.Position.Term),
			Advice: "save its data with cleatd salvage (man cleatd-salvage)",
		}
	}
	return log.contains(r.Position), nil
}

// leaderLog is what the leader reads from its log to look for one position, which must not be
// zero. The log may neither contain nor contradict the position: then nothing is proved, and
// nothing is refused.
type leaderLog struct {
	// end is the last entry of the log.
	end raft.LogEnd

	// nearest is the entry with the position's index, or the first entry of the log if that one
	// was compacted away. Its Term is 0 if the entry is unreadable, or beyond the end.
	nearest raft.LogEnd
}

// contains reports whether the leader's history has the entry at the position.
//
// If nearest has the position's index, equal terms are raft's own test for equal logs. If nearest is
// a later entry of the same term, one leader has written both. A leader never overwrites its own
// entries, so a history that has the later one also has the earlier one.
func (l leaderLog) contains(position raft.LogEnd) bool {
	return l.nearest.Term == position.Term
}

// contradicts reports whether the leader's history certainly lacks the entry at the position.
func (l leaderLog) contradicts(position raft.LogEnd) bool {
	if position.Index > l.end.Index {
		return true
	}
	unreadable := l.nearest.Term == 0
	if unreadable {
		return false
	}
	compacted := l.nearest.Index > position.Index
	if compacted {
		// Terms never fall along a log, so only an earlier term says anything about the entries
		// before the first one.
		return l.nearest.Term < position.Term
	}
	return l.nearest.Term != position.Term
}

// mayLackCommitted reports whether the member may have committed entries that the leader lacks.
// Raft rules that out unless members have lost data, so there are only two signs of it:
//
//   - The member's history is newer than the leader's log, in the order that elections use.
//   - The member knows that its position is committed, and the leader's log contradicts it.
//
// A contradicted position that may be uncommitted is normal. It is the tail that a member has if it
// stopped before a new leader could overwrite it.
func (l leaderLog) mayLackCommitted(r Request) bool {
	memberIsNewer := r.Position.Compare(l.end) > 0
	lacksCommitted := r.Committed && l.contradicts(r.Position)
	return memberIsNewer || lacksCommitted
}
