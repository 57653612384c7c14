// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/state"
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

// isForked reports whether the backups are of more than one branch of the cluster's changes. A
// cluster that finds its state contradicted by its backups begins another chain, and marks the
// snapshots of the abandoned branch as diverged.
func (h history) isForked() bool {
	diverged := len(filter(h.backups, func(c *candidate) bool { return c.diverged }))
	partlyDiverged := diverged > 0 && diverged < len(h.backups)
	return partlyDiverged || countChains(h.backups) > 1
}

// branches returns the backups of each branch. Of a forked history, it is not known which snapshots
// belong to which chain, so each chain stands alone.
func (h history) branches() (all [][]*candidate) {
	if !h.isForked() {
		return [][]*candidate{h.backups}
	}
	for _, c := range filter(h.backups, (*candidate).isChain) {
		all = append(all, []*candidate{c})
	}
	for _, diverged := range []bool{false, true} {
		snapshots := filter(h.backups, func(c *candidate) bool { return !c.isChain() && c.diverged == diverged })
		if len(snapshots) > 0 {
			all = append(all, snapshots)
		}
	}
	return all
}

// histories groups the backups by cluster. The history with the latest backup is first.
func (r *sourceSearch) histories() (all []history) {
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
func (r *sourceSearch) historyOf(c *candidate) history {
	for _, h := range r.histories() {
		if h.cluster == c.cluster {
			return h
		}
	}
	return history{cluster: c.cluster, backups: []*candidate{c}}
}

// lineage returns the histories of the member's cluster and of its ancestors, the youngest first.
// Of two ancestors, the younger is the one from which the member has inherited the higher revision,
// or else the one that begins later.
//
// If the caller of Open did not know the ancestors, they are read from the newest backup of the
// member's cluster. If that is unreadable, the member counts as having none.
func (r *sourceSearch) lineage(ctx context.Context) []history {
	all := r.histories()
	own := slices.IndexFunc(all, func(h history) bool { return h.cluster == r.Member.Cluster })
	if r.Member.Ancestors == nil && own >= 0 && len(all) > 1 {
		r.Member.Ancestors = r.readLedger(ctx, highestRevision(all[own].backups)).items.Ancestors()
	}
	lineage := slices.DeleteFunc(all, func(h history) bool { return !r.Member.hasInLineage(h.cluster) })
	slices.SortStableFunc(lineage, func(a, b history) int {
		return cmp.Or(cmp.Compare(r.Member.inheritedFrom(b.cluster), r.Member.inheritedFrom(a.cluster)),
			cmp.Compare(b.start().Revision, a.start().Revision))
	})
	return lineage
}

// lineToMember returns the histories through which the member descends from the cluster of a
// backup, the oldest first and without that cluster's. descends reports whether the member is of
// that cluster or of a descendant. A forked history is left out, because it is not known which of
// its branches the member continues.
func (r *sourceSearch) lineToMember(ctx context.Context, from *candidate) (line []history, descends bool) {
	lineage := r.lineage(ctx)
	if !from.hasKnownCluster() || !r.Member.hasInLineage(from.cluster) {
		return nil, false
	}
	end := slices.IndexFunc(lineage, func(h history) bool { return h.cluster == from.cluster })
	line = slices.DeleteFunc(lineage[:max(end, 0)], history.isForked)
	slices.Reverse(line)
	return line, true
}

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
