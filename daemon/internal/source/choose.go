// SPDX-License-Identifier: Apache-2.0

package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// This file has steps 2 to 5 of the package comment, in that order.

// ErrWhich means that it is not clear what to restore.
var ErrWhich = errors.New("which backup to restore")

// chooseBackup returns the backup to restore, and sets r.chosenHistory.
func (r *restore) chooseBackup(ctx context.Context) (*candidate, error) {
	if r.named != nil {
		r.chosenHistory = r.historyOfNamed()
		return r.named, nil
	}
	h, err := r.chooseHistory(ctx) // step 2
	if err != nil {
		return nil, err
	}
	err = r.refuseIfContested(ctx, h) // step 3
	if err != nil {
		return nil, err
	}
	err = r.refuseIfForked(ctx, h) // step 4
	if err != nil {
		return nil, err
	}
	chosen := r.chooseInHistory(h) // step 5
	r.chosenHistory = h.backups
	r.warnOfOtherHistories(h)
	r.noteLaterDate(h, chosen)
	return chosen, nil
}

// historyOfNamed returns the backups of the named one's cluster. If that history has forked, it is
// not known which of them continue the named backup, so it stands alone.
func (r *restore) historyOfNamed() []*candidate {
	h := r.historyOf(r.named)
	if !slices.Contains(h.backups, r.named) || h.isForked() {
		return []*candidate{r.named}
	}
	return h.backups
}

// chooseHistory is step 2. It returns the only history, or the one of the member's lineage to which
// the moment belongs.
//
// The member decides because the backups cannot. The history with the latest backup may be a drill
// that has outlasted production, and the one with the highest revision is often a drill, because a
// restore raises the revision. Restoring either would lose all that production wrote after the
// drill's source was saved.
func (r *restore) chooseHistory(ctx context.Context) (history, error) {
	all := r.histories()
	if len(all) == 0 {
		return history{}, fmt.Errorf("%w: %s has none; name the folder or the file of a backup", ErrWhich, r.Name)
	}
	if len(all) == 1 {
		return all[0], nil
	}
	r.learnAncestors(ctx)
	lineage := r.lineage()
	if len(lineage) == 0 {
		return history{}, r.severalClustersError(ctx, "")
	}
	chosen := lineage[0]
	for _, parent := range lineage[1:] {
		if r.momentBelongsToParent(chosen, parent) {
			chosen = parent
			continue
		}
		if r.wantsTimeBefore(chosen) { // and after the parent's last backup
			reason := fmt.Sprintf("that time is between the last backup of cluster %016x "+
				"and the first of cluster %016x", parent.cluster, chosen.cluster)
			return history{}, r.severalClustersError(ctx, reason)
		}
		break
	}
	return chosen, nil
}

// momentBelongsToParent reports whether the requested moment is from before child took over from
// parent, the next older history of the lineage. It is false without a moment.
//
// It is not enough that the child's backups begin after the moment. The child may have run before
// its first backup, or its early backups may have been deleted. The parent would then deliver a
// state that lacks the child's writes up to the moment, and the restore would report success.
func (r *restore) momentBelongsToParent(child, parent history) bool {
	if r.At.Revision != 0 {
		return r.revisionBelongsToParent(child, parent)
	}
	return r.timeBelongsToParent(child, parent)
}

// revisionBelongsToParent is true for a revision that the member has inherited from the parent.
//
// The parent's later revisions were discarded when the child was created. If the child went on
// counting from where it was restored, it has used the same numbers for other changes, and the user
// of this member means those. Only if the child's revision was raised past the parent's end does
// such a number belong to the parent alone.
func (r *restore) revisionBelongsToParent(child, parent history) bool {
	childStart := child.start().Revision
	if r.At.Revision >= childStart {
		return false
	}
	if r.At.Revision <= r.Member.inheritedFrom(parent.cluster) {
		return true
	}
	childWasRaised := childStart-parent.end().Revision >= minStep
	return childWasRaised && !isBefore(parent.end(), r.At)
}

// timeBelongsToParent is true for a time before the child's backups that the parent's reach. A time
// between the two is the parent's only if both ends have the inherited revision, which shows that
// no key changed in between.
func (r *restore) timeBelongsToParent(child, parent history) bool {
	if !r.wantsTimeBefore(child) {
		return false
	}
	parentReachesTime := !parent.lastTime().Before(r.At.Time)
	inherited := r.Member.inheritedFrom(parent.cluster)
	unchangedBetween := parent.end().Revision == inherited && child.start().Revision == inherited
	return parentReachesTime || unchangedBetween
}

// wantsTimeBefore reports whether the request is for a time before the backups of h.
func (r *restore) wantsTimeBefore(h history) bool {
	return !r.At.Time.IsZero() && r.At.Time.Before(h.start().Time)
}

const (
	// maxDrillOverrun is how long a drill may outlast the member's cluster. After that it may be
	// the replacement of a cluster that was not stopped in time.
	maxDrillOverrun = time.Hour

	// obsoleteAfter is how long a cluster must outlast another one to count as production,
	// however it began. Without this limit, one overlap would block every later restore.
	obsoleteAfter = 7 * 24 * time.Hour
)

// refuseIfContested is step 3. The member is only evidence of what the user wants: its directory
// may be that of a drill, or of a cluster that was replaced long ago. A needless refusal costs the
// user one more command, with the name of a backup. A wrong choice loses acknowledged writes.
func (r *restore) refuseIfContested(ctx context.Context, chosen history) error {
	for _, other := range r.histories() {
		if other.cluster == chosen.cluster {
			continue
		}
		reason := r.whyContested(ctx, chosen, other)
		if reason != "" {
			return r.severalClustersError(ctx, fmt.Sprintf("cluster %016x %s", other.cluster, reason))
		}
	}
	return nil
}

// whyContested returns why the user may want other instead of chosen, or "". The reason continues
// a sentence about other.
func (r *restore) whyContested(ctx context.Context, chosen, other history) string {
	inLineage := r.Member.hasInLineage(other.cluster)
	if !inLineage && r.isCloserToMoment(chosen, other) { // rule 3a
		return "is closer to that moment than this member's"
	}
	if r.Member.Running {
		// The remaining rules doubt that the member's cluster is the one in use. The user of
		// cleatctl undo has settled that by connecting to it.
		return ""
	}
	if inLineage {
		if r.mayBeDrillOf(chosen, other) { // rule 3b
			return "ran beside this member's, which was restored or recovered from it and may have been a drill"
		}
		return ""
	}
	if r.isOlderAndUnrelated(ctx, other) { // rule 3c
		return "is older than this member's, which does not continue it"
	}
	if r.mayHaveReplacedMember(chosen, other) { // rule 3d
		return "may have replaced this member's, and have later writes"
	}
	return ""
}

// isCloserToMoment is rule 3a. It reports whether chosen lacks the requested moment, while other
// has the moment, or has backups between the end of chosen and the moment.
//
// Suppose that B and later C were restored from the same backup of A, and the member is of C. A
// time at which B served the clients is in no history of the member's lineage. Without this rule,
// the restore could deliver the end of A, which lacks all that B had written by then.
func (r *restore) isCloserToMoment(chosen, other history) bool {
	if r.At.Revision != 0 {
		return other.spansRevision(r.At.Revision) && !chosen.spansRevision(r.At.Revision)
	}
	at := r.At.Time
	if at.IsZero() || r.wantsTimeBefore(other) {
		return false
	}
	if r.wantsTimeBefore(chosen) {
		return !at.After(other.lastTime())
	}
	if r.Member.Running && chosen.cluster == r.Member.Cluster {
		return false // an idle cluster saves no backups, so its last one also has later times
	}
	chosenEnd := r.lastActive(chosen)
	return at.After(chosenEnd) && other.lastTime().After(chosenEnd)
}

// mayBeDrillOf is rule 3b. It reports whether chosen is the youngest history of the lineage, and
// began while its ancestor still saved backups.
//
// Suppose that a drill was run on a spare machine, production fails, and the administrator restores
// on that machine. The member is then the drill's. Its backups lack all that production has written
// since the drill's source was saved.
func (r *restore) mayBeDrillOf(chosen, ancestor history) bool {
	youngest := r.youngest()
	if chosen.cluster != youngest.cluster || r.isObsolete(ancestor) {
		return false
	}
	return !beganAfter(r.firstActive(youngest), ancestor.lastTime())
}

// isOlderAndUnrelated is rule 3c. It reports whether other began no later than the member's whole
// lineage, and has no ancestor in common with it.
//
// A member that has lost its disk founds an empty cluster, and saves backups of it as soon as
// clients write to it. Its own history is then nearly empty, and the data is in the older one.
//
// The ancestors of other are in the ledger of its newest backup. If nothing of that is readable,
// this rule does not apply, and only the warning of warnOfOtherHistories remains.
func (r *restore) isOlderAndUnrelated(ctx context.Context, other history) bool {
	lineage := r.lineage()
	oldest := lineage[len(lineage)-1]
	beganLater := other.start().Time.After(oldest.start().Time)
	if beganLater || r.isObsolete(other) {
		return false
	}
	l := r.readLedger(ctx, highestRevision(other.backups))
	if l.isUnreadable() {
		return false
	}
	return !areRelated(other.cluster, l.items.Ancestors(), r.Member.Cluster, r.Member.Ancestors)
}

// mayHaveReplacedMember is rule 3d. It reports whether other, which is outside the member's
// lineage, may have served the clients after the member's cluster.
//
// Suppose that production was restored on other machines, and somebody later restores on one of the
// old ones. That member's history ends at the first disaster, and lacks every write since. This is
// harmless only if the user asks for a moment that the chosen history reaches.
//
// A drill that began while production ran, and stopped at most maxDrillOverrun after it, does not
// count unless the member knows that it is superseded. Otherwise a drill at the time of a failure
// would block the restore.
func (r *restore) mayHaveReplacedMember(chosen, other history) bool {
	chosenReachesMoment := r.hasMoment() && !isBefore(chosen.end(), r.At)
	if chosenReachesMoment {
		return false
	}
	lineageEnd := r.lastActive(r.youngest())
	beganAfterwards := beganAfter(other.start().Time, lineageEnd)
	ranMuchLonger := other.lastTime().Sub(lineageEnd) > maxDrillOverrun
	return r.Member.Superseded || beganAfterwards || ranMuchLonger
}

// isObsolete reports whether the member's lineage has outlasted h by more than obsoleteAfter.
func (r *restore) isObsolete(h history) bool {
	return r.lastActive(r.youngest()).Sub(h.lastTime()) > obsoleteAfter
}

// refuseIfForked is step 4. A cluster that starts from an old disk image keeps its ID, but uses
// revisions again for other changes. Each branch may then have acknowledged writes that the other
// lacks, and the higher revision does not show which one the user wants.
func (r *restore) refuseIfForked(ctx context.Context, h history) error {
	if h.isForked() {
		return r.forkError(ctx, h)
	}
	return nil
}

// chooseInHistory is step 5. The backup that it returns may still lack the moment, which step 6
// then reports.
func (r *restore) chooseInHistory(h history) *candidate {
	if !r.hasMoment() {
		return highestRevision(h.backups)
	}
	// A chain is better than a snapshot, because it also has the users, roles and leases of the
	// moment. Step 4 has left at most one.
	for _, c := range h.backups {
		if c.covers(r.At) {
			return c
		}
	}
	if c := firstSnapshotFrom(h, r.At); c != nil {
		return c
	}
	return highestRevision(h.backups)
}

// firstSnapshotFrom returns the oldest snapshot after the last backup that ends before a moment,
// or nil. A snapshot has all revisions back to its last history compaction, so of those that reach
// the moment, the oldest is the most likely to have it still.
func firstSnapshotFrom(h history, at Moment) (first *candidate) {
	for _, c := range slices.Backward(h.backups) {
		if isBefore(c.end, at) {
			break
		}
		if !c.isChain() {
			first = c
		}
	}
	return first
}
