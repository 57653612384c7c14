// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
)

// A recovery is an election without a quorum, and compares logs as raft does in one: a log is
// newer if its last entry has a higher term, or the same term and a higher index. A write is
// acknowledged once a majority has it, so any one survivor may lack it. The survivor with the newest
// log is the one that raft would elect. To recover another one may lose acknowledged writes although
// a copy of them still exists.
//
// Without a quorum that is the best choice, but no guarantee. The newest log may end in an entry
// that was never committed, while an older log has the entry that the lost majority committed at
// that index in a later term. The survivors cannot tell which of the two was committed.
//
// These checks see only the members that respond. So an administrator who accepts the loss can
// override them, by stopping the member that the refusal names.

// setOwnStatus replaces the status of this member in members, so that the checks see the same end
// of its log everywhere.
func setOwnStatus(members []*admin.MemberStatus, own *admin.StatusResponse) {
	for _, m := range members {
		if m.Id == own.MemberId {
			m.Status = own
		}
	}
}

// checkNewestLog refuses a recovery in two cases:
//
//   - Another member reports a newer log. That holds even if it is corrupt, because a salvage may
//     still save its writes. [admin.RecoveryCandidates] has an exception for two voters.
//   - This member is corrupt, and an intact one has the same log. The new cluster would have a
//     corrupt file, and no second copy from which to repair it.
func checkNewestLog(own *admin.StatusResponse, members []*admin.MemberStatus) error {
	self := &admin.MemberStatus{Status: own}
	best := self
	for _, m := range admin.RecoveryCandidates(members) {
		if admin.CompareLogs(m, best) > 0 {
			best = m
		}
	}
	if best == self {
		return nil
	}
	name := "member " + hexid.Padded(best.Id)
	if best.Name != "" {
		name = fmt.Sprintf("member %s (%s)", best.Name, hexid.Padded(best.Id))
	}
	term, index := best.LogEnd()
	hasSameLog := term == own.Raft.LastTerm && index == own.Raft.LastIndex
	if hasSameLog {
		return status.Errorf(codes.FailedPrecondition,
			"this member has a corrupt file, and %s is intact and has the same log: "+
				"recover that member, or stop it to recover this one", name)
	}
	advice := "recover that member"
	if best.IsCorrupt() {
		advice = "that member is corrupt, so stop it, save its data with cleatd salvage and restore that file " +
			"(a salvage may lose keys, and the newer entries may be unacknowledged)"
	}
	return status.Errorf(codes.FailedPrecondition,
		"%s has a newer log, up to term %d, index %d; this member's ends at term %d, index %d: "+
			"%s; or stop it to recover this one and lose the difference",
		name, term, index, own.Raft.LastTerm, own.Raft.LastIndex, advice)
}

// checkLogsAreKnown refuses a recovery if a member responds, but has failed to read the end of its
// log. checkNewestLog would take that log for empty, although it may be the newest. A log that is
// really empty, as that of a new learner, differs in that nothing was applied.
func checkLogsAreKnown(members []*admin.MemberStatus) error {
	for _, m := range members {
		if r := m.GetStatus().GetRaft(); r.GetLastIndex() == 0 && r.GetApplied() > 0 {
			return status.Errorf(codes.FailedPrecondition,
				"member %s (%s) cannot read the end of its log, which may be newer: repeat the command, "+
					"or stop that member to recover this one and lose the difference", m.Name, hexid.Padded(m.Id))
		}
	}
	return nil
}
