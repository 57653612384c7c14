// SPDX-License-Identifier: Apache-2.0

package source

import (
	"time"
)

// Clients such as Kubernetes remember revisions. If a restored cluster used one again for another
// change, such a client would take its stale cache for current, and a watch that it resumes would
// skip events. So a restored cluster starts above every revision that an earlier one can have
// reached, including those that are in no backup.
//
// For a history whose newest backup has revision R at time T, the bound on its revisions is
//
//	R + minStep + stepPerSecond × (now − T)
//
// and the restored cluster starts at the highest bound of all histories. The argument assumes that
// no cluster makes stepPerSecond revisions a second for long.
//
//   - A cluster that went on writing after its last backup is below its own bound, because the
//     bound has grown faster than it.
//   - A cluster that was restored from this directory and has saved no backup is invisible. But it
//     began at the highest bound of that time, which has grown faster than it since.
//   - That is why each history has its own bound. If only the time of the newest backup counted,
//     a drill that saves a backup would reset the last term, and the start could fall below that
//     invisible cluster. A bound still falls if its own cluster saves another backup, so the
//     argument requires that the old members were stopped.
//   - A file without a backup's name does not show which other restores there were. Its T counts as
//     one fixed date, whatever its age. With the real times, the restore of a newer file could
//     start below an earlier restore of an older file.
//   - A clock that is behind removes at most the last term. If the replaced member is at or above
//     the result all the same, the start is minStep above the member.
//
// A restore adds minStep, and time adds 3×10¹² a year however many restores there are. Revisions
// therefore keep the 14 digits that Lua's cjson prints for 30 years. The limits on T and on the
// age keep a clock that is decades off from using those up.
const (
	minStep       = 1e9
	stepPerSecond = 1e5
	maxAge        = 10 * 365 * 24 * time.Hour
	clockSlack    = time.Minute // names round a time up, and the clocks of machines differ

	maxRevision = 1 << 60 // a file's name may have any number, which must not overflow the sum
)

// earliest precedes every backup of cleat. It stands for an unknown time, too.
var earliest = time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)

// startRevision is step 10. It returns the revision at which the restored cluster starts, or zero
// if it keeps that of the snapshot.
func (r *restore) startRevision(chosen *candidate, now time.Time) int64 {
	if r.keepsRevision(chosen) {
		return 0
	}
	chosenEnd := chosen.end
	if !chosen.hasKnownCluster() {
		chosenEnd.Time = time.Time{}
	} else if len(r.backups) > 0 {
		// The bound of its history, below, accounts for the time. The age of an older backup of
		// that history would only waste revisions.
		chosenEnd.Time = now
	}
	ends := []Moment{chosenEnd}
	for _, h := range r.histories() {
		ends = append(ends, h.end())
	}
	isFromTheFuture := chosen.end.Time.After(now.Add(clockSlack))
	if isFromTheFuture && !r.KeysOnly {
		r.warn("%s is dated after the time of this machine, so a clock is wrong: "+
			"the revisions of an earlier restore that saved no backup may repeat", chosen.name)
	}
	return revisionAbove(ends, r.Member.revision, now)
}

// keepsRevision reports whether this is the plain restore of a snapshot. As in etcd, that keeps the
// revision and the keys' history unless the user gives --bump-revision. If the user names a
// directory that has any chain, the revision is raised even if a snapshot is the newest. The chain may
// be of another history, because a restored cluster can have a snapshot before its first base.
func (r *restore) keepsRevision(chosen *candidate) bool {
	if !r.wantsAsSaved(chosen) {
		return false
	}
	return r.named != nil || countChains(r.backups) == 0
}

// revisionAbove returns the highest bound of the histories with the given ends, or minStep more
// than the revision of the replaced member if that has reached the bound.
func revisionAbove(ends []Moment, replaced int64, now time.Time) int64 {
	var highest int64
	for _, end := range ends {
		highest = max(highest, revisionBound(end, now))
	}
	if replaced >= highest {
		return min(replaced, maxRevision) + minStep
	}
	return highest
}

// revisionBound is the formula at the top of this file.
func revisionBound(end Moment, now time.Time) int64 {
	const timePerRevision = time.Second / stepPerSecond
	saved := later(end.Time, earliest)
	age := now.Add(clockSlack).Sub(saved)
	age = min(max(age, 0), maxAge)
	return min(end.Revision, maxRevision) + minStep + int64(age/timePerRevision)
}
