// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"strings"
	"time"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/backoff"
)

// Why a repair may delete the old data, and when it keeps it
//
// A repair first only moves the corrupt member's data directory to kept/. The successor deletes
// that kept directory later, and only if this claim is proved:
//
//	The cluster has the corrupt member's whole history, and its copy of the data is intact.
//
// The claim is proved if all six conditions below hold. Otherwise the directory stays until an
// administrator runs cleatctl kept delete. The repair completes anyway, if the disk has room for
// both copies of the data.
//
// Raft seems to prove the claim already, because every acknowledged write is on a majority, and
// so on another member. But raft assumes that disks neither forget nor change what they have
// stored. A repair runs when one disk has done so, and machines are also reset to old disk images.
// The corrupt directory can then hold the last copy of a write, and most of it is usually readable.
// The examples have the members A and B, the corrupt member C, and an acknowledged write W.
//
// The leader checks conditions 1 to 3 just before it removes the member (type proof), because only
// then can it compare the member with its log. It stores the result as record.Proven, with the
// removal and not with the invitation, after which the member may still apply entries.
//
// A record can still have a proof while its member runs: raft may refuse the removal, and earlier
// versions stored the proof with the invitation. The repair's next attempt replaces that proof. An
// administrator's removal does not, but it closes the record, and a closed record proves nothing.
//
//  1. The leader's log has the entry at which the member's history ends (checkHistory).
//
//     That entry is the member's position. By raft's log matching property, a log that has an entry
//     with the same index and term also has all earlier ones. There are three cases. If the member
//     runs, or ran until the corruption stopped it, the position is its last applied entry. If it
//     finds the corruption at its start, the position is the last entry of its log. If that log is
//     itself corrupt or missing, the member has no position, and its data always stays.
//
//     Without it: A and C store W, and B lags. C stops. A is reset to an older image, and A and B
//     elect a leader that lacks W. Only C's directory has W. (If the leader can tell that it may
//     lack committed entries, it refuses the whole repair; see mayLackCommitted.)
//
//  2. The leader's process has run at the same time as the member: since its own start, it has
//     heard from the running member (package fence, which keeps that in memory only).
//
//     Log matching assumes that no term is used twice, and a reset breaks that. Without this
//     condition: W is entry 100 of term 4, and C stops there. A and B are reset to images from
//     term 3. They elect a leader for term 4 a second time, and it writes another entry 100. Its
//     log now has C's index and term, but not W.
//
//     A reset restarts the process, which forgets C. So a leader that remembers C has not been
//     reset since the two ran together. If it was reset earlier, C has since run beside it, has seen
//     its own history contradicted, and has stopped as outdated. Such a member is never repaired.
//     The price is that the data also stays if the member that now leads has merely restarted since
//     C last ran.
//
//  3. The process that asks runs at the member's address in raft's configuration (checkIdentity).
//
//     Condition 2 is about whatever ran under the member's ID, and a directory that asks from
//     elsewhere may be another copy. Without this condition: all three machines are reset to old
//     images, run together, and reach entry 100 of term 4 without W. C's machine is switched off,
//     and C's real disk, which has W, is started at another address. Conditions 1 and 2 hold.
//
// The successor checks conditions 4 and 5 just before it deletes (clusterHasHistory), in its own
// state after a read index. If its disk is full, the leader checks them instead (release).
//
//  4. The proof is about this very directory: the directory has the join token that is recorded
//     with the proof, and if it has the receipt of a removal, the ledger has the same one. It also
//     belongs to the successor's cluster, and no recovery has begun on it (datadir.Dir.KeptRepair).
//
//     A member ID does not identify a history, but the token is random. Without this condition:
//     C is removed for its repair, and its machine stays off. The cluster is reset to images from
//     before W, including one of C on another machine. That C is repaired too, with a valid proof.
//     An operator then joins the first machine again. It finds a proof for its old ID, in a cluster
//     that lacks W.
//
//     Images from after the invitation do have the token, and C may have applied W after they were
//     made. But each removal has its own receipt, which C learns if it runs until then. The price
//     is that the data also stays if C has the receipt of a failed attempt, and misses the next one.
//
//  5. The cluster has removed the member, and no CORRUPT alarm has been raised since
//     (membership.Service.VouchesFor). The leader stores a receipt in the ledger with each removal,
//     and an alarm voids all receipts, so the condition is that the receipt exists.
//
//     The alarm says that the members' data differs, but not who is right. A majority can be wrong,
//     because a member that is sent a checkpoint gets its sender's data. Without this condition: a
//     memory fault has changed W's value in A's store, with valid checksums. A sends the successor
//     its checkpoint, and the two outvote B. The operator replaces B and disarms the alarm. Only
//     C's directory has the right value. That is why a disarmed alarm still counts.
//
// Conditions 1 to 5 rely on what the cluster has recorded. The last requires that it has also read
// its data. The successor waits for this one first, and then checks 4 and 5.
//
//  6. The cluster's copy of the data has been verified since the removal, in one of two ways.
//
//     Normally, the successor has caught up and has its final role, and a complete comparison of
//     the members' data has included it (isCopyVerified). Without that, the directory in the
//     previous example would be gone before the comparison could raise the alarm.
//
//     In addition, the successor and every voter respond and know of no corrupt file
//     (CopiesAreIntact). A comparison may be hours old, and reads neither the log nor the users and
//     leases. Without that: the scrubs of A and of the successor have found corrupt files since, and
//     the successor deletes a mostly readable copy when only B's is left.
//
//     A successor whose disk has no room for both copies cannot get that far. It asks the leader
//     to release the directory, and the leader requires that every voter has verified all its
//     files since the removal (release). Without that: the block with W has meanwhile become
//     corrupt on both A and B, and the successor deletes the only readable copy to make room for a
//     checkpoint that neither can send.
//
// What is not covered:
//
//   - Entries after the position, such as those that a member had stored but not applied when the
//     corruption stopped it. They rely on raft alone.
//   - A reset that conditions 2 to 4 cannot see. Examples are a machine that is resumed with its
//     memory, a member that ran with a reset majority too briefly to notice, two copies of the
//     member that take turns at one address, and an image of the member from after its invitation
//     that is repaired in turn, if the original has stopped too early to learn its receipt.
//   - A corrupt file that no scrub and no read has found yet, unless a release precedes the deletion.
//   - Wrong data with valid checksums, if no comparison precedes the deletion: after a release, or
//     with hash-interval = 0, which turns comparisons off. No comparison finds an error that all
//     members share, or one outside the keys and their history, such as in users or leases.
//   - An alarm that is disarmed before any member has committed the voiding of the receipts, on
//     which condition 5 rests (membership.Service.VoidReceipts).
//   - Whatever happens to the cluster after the deletion. A kept directory is no backup.
//
// The data of a member that is replaced without a repair has its own rules, in kept.go of package
// membership.

// proof has conditions 1 to 3, as the leader finds them for one request.
type proof struct {
	logHasPosition bool // 1: the leader's log has the member's last entry
	ranTogether    bool // 2: the leader's process has heard from the running member
	atOwnAddress   bool // 3: the process that asks is the one at the member's address
}

// holds reports whether the leader has the member's whole history.
func (p proof) holds() bool { return p.logHasPosition && p.ranTogether && p.atOwnAddress }

// provesHistory reports whether conditions 1 to 4 hold for the kept directory that has the join
// token with the given ID.
func (rec record) provesHistory(keptToken string) bool {
	return rec.Proven && !rec.Closed && rec.Token == keptToken
}

// releaseRequest describes a kept directory. Its Member is 0 if the directory is gone or must stay.
func (s *Service) releaseRequest(name string) Request {
	member, token := s.Dir.KeptRepair(name)
	_, receipt := s.Dir.KeptReceipt(name)
	return Request{Release: true, Member: member, Token: tokenID(token), Receipt: receipt}
}

// clusterHasHistory reports whether conditions 1 to 5 hold for the kept directory that a request
// describes. It reads this member's state, so a caller that deletes must have awaited a read index.
func (s *Service) clusterHasHistory(kept Request) bool {
	return s.recordOf(kept.Member).provesHistory(kept.Token) && s.Members.VouchesFor(kept.Member, kept.Receipt)
}

// DeleteKept deletes the kept directories of the corrupt members that this one replaces, if the
// conditions above hold. It returns when each directory is deleted or must stay, or when ctx is
// done. The next start decides anew about those that remain. It never fails.
func (s *Service) DeleteKept(ctx context.Context) error {
	defer s.unreleased.Store(nil)
	pause := backoff.Delay{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	undecided := keptRepairs(s.Dir)
	for len(undecided) > 0 {
		if err := pause.Wait(ctx); err != nil {
			return nil
		}
		undecided = s.decideKept(ctx, undecided)
	}
	return nil
}

// decideKept makes one attempt for each kept directory, and returns those that need another.
func (s *Service) decideKept(ctx context.Context, names []string) (undecided []string) {
	verified := s.isCopyVerified(ctx)
	for _, name := range names {
		kept := s.releaseRequest(name)
		switch {
		case kept.Member == 0:
			// An administrator has deleted it.
		case verified && s.clusterHasHistory(kept):
			s.deleteKeptDirectory(name)
		case verified:
			s.Logger.Warn("the data of a corrupt member is kept: the cluster has no proof that it has all of it",
				"path", s.Dir.KeptPath(name))
		case s.LacksSpace():
			response := s.askLeader(ctx, kept)
			if response.Verdict == Done {
				s.deleteKeptDirectory(name)
				continue
			}
			s.reportUnreleased(ctx, name, response)
			undecided = append(undecided, name)
		default:
			undecided = append(undecided, name)
		}
	}
	return undecided
}

// isCopyVerified reports whether condition 6 holds in the normal way. The read index follows the
// comparison, so this member has then applied any alarm that it raised.
func (s *Service) isCopyVerified(ctx context.Context) bool {
	comparisonsOff := s.Settings.Config().HashInterval == 0
	awaitsComparison := !comparisonsOff && !s.Compared()
	if awaitsComparison || !s.Members.HasRole(s.Self) {
		return false
	}
	err := s.Node.AwaitReadIndex(ctx)
	return err == nil && s.CopiesAreIntact(ctx)
}

// release decides, as the leader, whether a successor with a full disk may delete a kept directory
// before it has its own copy of the data. The verdict is Done if conditions 1 to 5 hold, and every
// voter has verified all its files since the removal.
//
// That is stricter than the check before the removal, which needs only a majority, because nothing
// is kept afterwards.
func (s *Service) release(ctx context.Context, r Request) (Response, error) {
	// The first round reads no files. It shows that the member is removed, so the pass of the
	// second round begins after the removal. The second round checks the history again, because
	// an alarm may have been raised during the pass.
	rounds := []survey{{}, {pass: passBeforeRelease(r.Member)}}
	for _, q := range rounds {
		unhealthy := s.runSurvey(ctx, q, votersOf(s.Node.Members()))
		if len(unhealthy) > 0 {
			return waitf("%s", strings.Join(unhealthy, ", ")), nil
		}
		if err := s.Node.AwaitReadIndex(ctx); err != nil {
			return Response{}, err
		}
		if !s.clusterHasHistory(r) {
			return waitf("the cluster has no proof that it has all of that data"), nil
		}
	}
	return Response{Verdict: Done}, nil
}

// reportUnreleased tells the status and the log why the leader has not released a kept directory.
func (s *Service) reportUnreleased(ctx context.Context, name string, why Response) {
	why.Advice = "enlarge the disk; or, if cleatctl status on another member shows no other problem, " +
		"run cleatctl kept delete " + name
	changed := swapReason(&s.unreleased, why)
	if changed && ctx.Err() == nil {
		s.Logger.Warn("the disk is full, and the data of a corrupt member cannot be deleted yet",
			"path", s.Dir.KeptPath(name), "reason", why.Reason, "advice", why.Advice)
	}
}

// deleteKeptDirectory deletes a kept directory, and logs the result. The next start retries.
func (s *Service) deleteKeptDirectory(name string) {
	path := s.Dir.KeptPath(name)
	if err := s.Dir.DeleteKept(name); err != nil {
		s.Logger.Warn("cannot delete the data of a corrupt member", "path", path, "cause", err)
		return
	}
	s.Logger.Info("the data of the corrupt member that this one replaces is deleted", "path", path)
}

// keptRepairs returns the names of the kept directories that repairs have left, oldest first.
func keptRepairs(dir *datadir.Dir) (names []string) {
	for _, name := range dir.KeptNames() {
		_, token := dir.KeptRepair(name)
		if token != "" {
			names = append(names, name)
		}
	}
	return names
}
