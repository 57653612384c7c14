// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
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

// lastIndexFunc asks a member for the last index of its log.
type lastIndexFunc func(ctx context.Context, member uint64) (uint64, error)

// checkUnreportedLogs is checkNewestLog for members that respond with a status which lacks the end
// of the log, as that of older versions does. checkNewestLog would take their logs for empty.
//
// Such a member tells its last index on request, but not the term of that entry. The term is at
// most the member's current one, which gives an upper bound for the end of its log. The recovery is
// refused unless that bound rules out a newer log, and also if the member does not tell its index.
func checkUnreportedLogs(
	ctx context.Context, own raft.LogEnd, members []*admin.MemberStatus, lastIndexOf lastIndexFunc,
) error {
	ctx, cancel := context.WithTimeout(ctx, cluster.StatusTimeout)
	defer cancel()
	for _, m := range members {
		reported := m.GetStatus().GetRaft()
		lacksLogEnd := reported != nil && reported.LastIndex == 0
		if !lacksLogEnd {
			continue
		}
		last, err := lastIndexOf(ctx, m.Id)
		if err != nil {
			return possiblyNewerError(m, err.Error(), own)
		}
		bound := raft.LogEnd{Term: reported.Term, Index: last}
		isEmpty := last == 0
		if !isEmpty && own.Compare(bound) < 0 {
			known := fmt.Sprintf("it ends at index %d, in term %d or earlier", bound.Index, bound.Term)
			return possiblyNewerError(m, known, own)
		}
	}
	return nil
}

// possiblyNewerError says what is known of the log of m.
func possiblyNewerError(m *admin.MemberStatus, known string, own raft.LogEnd) error {
	return status.Errorf(codes.FailedPrecondition,
		"member %s (%s) may have a newer log (%s); this member's ends at term %d, index %d: "+
			"upgrade that member, so that cleatctl status shows where its log ends, and recover the newest; "+
			"or stop it to recover this one and lose the difference",
		m.Name, hexid.Padded(m.Id), known, own.Term, own.Index)
}
