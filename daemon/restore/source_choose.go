// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// ErrWhichBackup means that the user must name the backup to restore.
var ErrWhichBackup = errors.New("which backup to restore")

// chooseBackup is step 2. It returns the backup to restore, and sets r.chosenHistory.
func (r *sourceSearch) chooseBackup(ctx context.Context) (*candidate, error) {
	if r.named != nil {
		r.chosenHistory = r.historyOfNamed()
		return r.named, nil
	}
	h, err := r.chooseHistory(ctx)
	if err != nil {
		return nil, err
	}
	// A cluster that starts from an old disk image keeps its ID, but uses revisions again for other
	// changes. Each branch may have acknowledged writes that the other lacks.
	if h.isForked() {
		return nil, r.forkError(ctx, h)
	}
	chosen := r.chooseByMoment(h.backups)
	r.chosenHistory = h.backups
	r.warnOfOtherHistories(h)
	r.noteLaterDate(h, chosen)
	return chosen, nil
}

// historyOfNamed returns the backups of the named one's cluster. If that history has forked, it is
// not known which of them continue the named backup, so it stands alone.
func (r *sourceSearch) historyOfNamed() []*candidate {
	h := r.historyOf(r.named)
	if !slices.Contains(h.backups, r.named) || h.isForked() {
		return []*candidate{r.named}
	}
	return h.backups
}

// chooseHistory returns the only history, or the one of the member's lineage that has the moment.
//
// The backups cannot decide. A drill and the cluster that has replaced production are created by the
// same command from the same backups, and either may have the latest backup and the highest revision.
// So the member decides if its lineage has all histories, and otherwise the user does.
func (r *sourceSearch) chooseHistory(ctx context.Context) (history, error) {
	all := r.histories()
	if len(all) == 0 {
		return history{}, fmt.Errorf("%w: %s has none; name the folder or the file of a backup", ErrWhichBackup, r.Name)
	}
	if len(all) == 1 {
		return all[0], nil
	}
	lineage := r.lineage(ctx)
	if len(lineage) == 0 {
		return history{}, r.severalClustersError(ctx, "")
	}
	if reason := r.whyContested(ctx, lineage[0]); reason != "" {
		return history{}, r.severalClustersError(ctx, reason)
	}
	return r.historyOfMoment(ctx, lineage)
}

// historyOfMoment goes back through a lineage while the moment is before a history's backups.
//
// That alone does not make it the parent's moment. The child may have run before its first backup,
// or its early backups may have been deleted. So a time must be one that the parent's backups
// reach, and a revision one that the member has inherited: a child that kept its revision has used
// the parent's later numbers for other changes.
func (r *sourceSearch) historyOfMoment(ctx context.Context, lineage []history) (history, error) {
	child := lineage[0]
	for _, parent := range lineage[1:] {
		isInherited := r.At.Revision <= r.Member.inheritedFrom(parent.cluster)
		switch {
		case !r.wantsMomentBefore(child), !isInherited && r.At.Revision > parent.end().Revision:
			return child, nil
		case !isInherited:
			return history{}, r.severalClustersError(ctx, fmt.Sprintf(
				"this member's cluster has not inherited revision %d of cluster %016x", r.At.Revision, parent.cluster))
		case r.At.Time.After(parent.lastTime()):
			return history{}, r.severalClustersError(ctx, fmt.Sprintf(
				"that time is between the last backup of cluster %016x and the first of cluster %016x",
				parent.cluster, child.cluster))
		}
		child = parent
	}
	return child, nil
}

// whyContested returns why the user may want another history than own, the youngest of the member's
// lineage, or "" if no fact suggests that. A needless question costs one more command. A wrong
// choice loses acknowledged writes, or brings back a CA that was replaced.
func (r *sourceSearch) whyContested(ctx context.Context, own history) string {
	if r.Member.Running && own.cluster == r.Member.Cluster {
		return "" // the user of cleatctl undo has chosen this cluster by connecting to it
	}
	for _, other := range r.histories() {
		if other.cluster == own.cluster {
			continue
		}
		for _, c := range r.lastBackups(ctx, other) {
			if reason := r.whyContestedBy(ctx, own, c); reason != "" {
				return fmt.Sprintf("cluster %016x %s", other.cluster, reason)
			}
		}
	}
	return ""
}

// whyContestedBy judges one of the last backups of another history. The reason continues a sentence
// about that history's cluster.
func (r *sourceSearch) whyContestedBy(ctx context.Context, own history, other *candidate) string {
	l := r.readLedger(ctx, other)
	_, descends := l.items.Ancestors()[own.cluster]
	switch {
	case descends:
		return fmt.Sprintf("descends from cluster %016x, whose history this member has", own.cluster)
	case !r.Member.hasInLineage(other.cluster):
		// The member may be that of an abandoned restore, or a new cluster that was founded on a lost disk.
		return "is neither this member's nor one of its ancestors"
	case r.KeysOnly:
		return ""
	}
	withOwnCA := r.preferRotationOfMember(r.newestCompleteLedger(ctx, own.backups))
	if l.ca.RotatedSince(withOwnCA.ca) {
		return "has a later CA than this member's"
	}
	return ""
}

// wantsMomentBefore reports whether the request is for a moment before the backups of h.
func (r *sourceSearch) wantsMomentBefore(h history) bool {
	if r.At.Revision != 0 {
		return r.At.Revision < h.start().Revision
	}
	return r.hasMoment() && r.At.Time.Before(h.start().Time)
}

// chooseByMoment returns one of the ordered backups of a branch. It may still lack the moment,
// which step 3 then reports.
func (r *sourceSearch) chooseByMoment(ordered []*candidate) *candidate {
	if !r.hasMoment() {
		return highestRevision(ordered)
	}
	// A chain is better than a snapshot, because it also has the users, roles and leases of the
	// moment. A branch has at most one.
	for _, c := range ordered {
		if c.covers(r.At) {
			return c
		}
	}
	if c := firstSnapshotFrom(ordered, r.At); c != nil {
		return c
	}
	return highestRevision(ordered)
}

// firstSnapshotFrom returns the oldest snapshot after the last backup that ends before a moment,
// or nil. A snapshot has all revisions back to its last history compaction, so of those that reach
// the moment, the oldest is the most likely to have it still.
func firstSnapshotFrom(ordered []*candidate, at Moment) (first *candidate) {
	for _, c := range slices.Backward(ordered) {
		if isBefore(c.end, at) {
			break
		}
		if !c.isChain() {
			first = c
		}
	}
	return first
}
