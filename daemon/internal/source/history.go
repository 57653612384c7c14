// SPDX-License-Identifier: Apache-2.0

package source

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cleatd/cleat/state"
)

// history is the backups of one cluster. It has at least one.
type history struct {
	cluster uint64
	backups []*candidate // by revision and then by time
}

// start returns the lowest revision and the earliest time that the backups show. The cluster may
// be older: its first backups may have been deleted.
func (h history) start() Moment {
	first := h.backups[0].start()
	for _, c := range h.backups[1:] {
		start := c.start()
		first.Revision = min(first.Revision, start.Revision)
		if start.Time.Before(first.Time) {
			first.Time = start.Time
		}
	}
	return first
}

// end returns the moment of the backup with the highest revision.
func (h history) end() Moment { return highestRevision(h.backups).end }

// lastTime returns the latest time of any backup. It differs from that of end if the clock or the
// revision of the cluster went back.
func (h history) lastTime() time.Time { return latestDated(h.backups).end.Time }

func (h history) spansRevision(revision int64) bool {
	return h.start().Revision <= revision && revision <= h.end().Revision
}

// isForked reports whether the backups are of more than one branch of the cluster's changes. A
// cluster that finds its state contradicted by its backups begins another chain, and marks the
// snapshots of the abandoned branch as diverged.
func (h history) isForked() bool {
	diverged := len(filter(h.backups, func(c *candidate) bool { return c.diverged }))
	partlyDiverged := diverged > 0 && diverged < len(h.backups)
	return partlyDiverged || countChains(h.backups) > 1
}

// histories groups the backups by cluster. The history with the latest backup is first.
func (r *restore) histories() (all []history) {
	position := map[uint64]int{}
	for _, c := range r.backups {
		i, found := position[c.cluster]
		if !found {
			i = len(all)
			position[c.cluster] = i
			all = append(all, history{cluster: c.cluster})
		}
		all[i].backups = append(all[i].backups, c)
	}
	slices.SortStableFunc(all, func(a, b history) int { return b.lastTime().Compare(a.lastTime()) })
	return all
}

// historyOf returns the history of a backup's cluster. If the listing has none, the backup is all
// that is known of it.
func (r *restore) historyOf(c *candidate) history {
	for _, h := range r.histories() {
		if h.cluster == c.cluster {
			return h
		}
	}
	return history{cluster: c.cluster, backups: []*candidate{c}}
}

// learnAncestors reads the member's ancestors from the newest backup of its cluster, if the caller
// did not know them and there is another history that could be one. If that backup is unreadable,
// the member counts as having no ancestors.
func (r *restore) learnAncestors(ctx context.Context) {
	all := r.histories()
	if r.Member.Ancestors != nil || len(all) < 2 {
		return
	}
	for _, h := range all {
		if h.cluster == r.Member.Cluster {
			r.Member.Ancestors = r.readLedger(ctx, highestRevision(h.backups)).items.Ancestors()
		}
	}
}

// lineage returns the histories of the member's cluster and of its ancestors, the youngest first.
// Of two ancestors, the younger is the one from which the member has inherited the higher revision.
// The caller has called learnAncestors.
func (r *restore) lineage() (lineage []history) {
	for _, h := range r.histories() {
		if r.Member.hasInLineage(h.cluster) {
			lineage = append(lineage, h)
		}
	}
	slices.SortStableFunc(lineage, func(a, b history) int {
		return cmp.Compare(r.Member.inheritedFrom(b.cluster), r.Member.inheritedFrom(a.cluster))
	})
	return lineage
}

// youngest returns the first history of a lineage that is not empty. That is the member's own, or
// its closest ancestor's if the member's cluster has saved no backup.
func (r *restore) youngest() history { return r.lineage()[0] }

// firstActive returns the earliest time at which the cluster of a history is known to have existed.
// For the member's cluster, the data directory may show an earlier one than the backups.
func (r *restore) firstActive(h history) time.Time {
	first := h.start().Time
	memberKnows := h.cluster == r.Member.Cluster && !r.Member.began.IsZero()
	if memberKnows && r.Member.began.Before(first) {
		return r.Member.began
	}
	return first
}

// lastActive returns the latest time at which the cluster of a history is known to have run. An
// idle cluster saves no backups, so for the member's cluster the data directory counts, too.
func (r *restore) lastActive(h history) time.Time {
	if h.cluster == r.Member.Cluster {
		return later(h.lastTime(), r.Member.active)
	}
	return h.lastTime()
}

// beganAfter reports whether a cluster that began at one time came after a cluster that stopped at
// another, so that they did not run side by side.
//
// This is the only test that tells a successor from a drill, because both are created by the same
// command from the same backups. A drill that is mistaken for a successor would replace
// production's keys (step 3) or its CA (step 7).
//
// The names of backups have whole seconds, and a restore may take less than one. So an overlap of
// less than a second does not count.
func beganAfter(began, stopped time.Time) bool { return stopped.Sub(began) < time.Second }

// areRelated reports whether two clusters are the same, one is an ancestor of the other, or they
// have an ancestor in common. An ID of zero for b means that it is unknown, and equals no other.
func areRelated(a uint64, ancestorsOfA state.Lineage, b uint64, ancestorsOfB state.Lineage) bool {
	isInLineageOfB := func(cluster uint64) bool {
		_, isAncestor := ancestorsOfB[cluster]
		isB := b != 0 && cluster == b
		return isAncestor || isB
	}
	for ancestor := range ancestorsOfA {
		if isInLineageOfB(ancestor) {
			return true
		}
	}
	return isInLineageOfB(a)
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
