// SPDX-License-Identifier: Apache-2.0

package source

import (
	"time"
)

// Clients that remember revisions must not see one twice, so a restored cluster starts above all
// that any of its predecessors can have reached. For each history in the place, whose newest backup
// has revision R at time T, take the line
//
//	R + minStep + stepPerSecond × (now − T)
//
// and start at the highest. No cluster makes stepPerSecond revisions a second for long, so:
//
//   - A cluster that wrote after its last backup is below its own line.
//   - A cluster that was restored from the place and saved no backup began on the highest line of
//     that moment, and has grown more slowly than it. That is why each history has a line: if only
//     the newest backup's time counted, any drill that saves a backup would move the line down.
//     A line still falls if its own cluster saves another backup, but that one was to be stopped.
//   - A file without a backup's name has no place that shows the other restores. Its T counts as
//     unknown, so that the lines of all such files of a cluster rise together.
//   - A clock that is behind removes at most the last term. If the replaced directory is above
//     the result all the same, the start is minStep above the directory.
//
// A restore adds minStep, and time adds 3×10¹² a year however many restores there are. Revisions
// therefore keep the 14 digits that Lua's cjson prints for 30 years. The limits on T and on the
// age keep a clock that is decades off from using those up.
const (
	minStep       = 1e9
	stepPerSecond = 1e5
	maxAge        = 10 * 365 * 24 * time.Hour
	clockSlack    = time.Minute // names round a time up, and the clocks of machines differ

	maxRevision = 1 << 60 // a file's name may have any number
)

// earliest precedes every backup of cleat. It stands for an unknown time, too.
var earliest = time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)

// firstRevision returns the start of a restored cluster, from the ends of the histories and the
// revision of the replaced directory.
func firstRevision(ends []Moment, replaced int64, now time.Time) (first int64) {
	for _, end := range ends {
		age := min(max(now.Add(clockSlack).Sub(later(end.Time, earliest)), 0), maxAge)
		first = max(first, min(end.Revision, maxRevision)+minStep+int64(age/(time.Second/stepPerSecond)))
	}
	if replaced >= first {
		return min(replaced, maxRevision) + minStep
	}
	return first
}

// raise returns the revision at which the restored cluster starts, or zero for a whole snapshot
// that keeps its own.
func (p *place) raise(chosen *candidate, now time.Time) int64 {
	if p.isWhole(chosen) && (p.named != nil || !hasChain(p.family)) {
		return 0
	}
	ends := []Moment{chosen.end}
	if chosen.cluster == 0 {
		ends[0].Time = time.Time{}
	} else if len(p.all) > 0 {
		ends[0].Time = now // its history has the time
	}
	for _, h := range p.histories() {
		ends = append(ends, h.newest().end)
	}
	if chosen.end.Time.After(now.Add(clockSlack)) && !p.KeysOnly {
		p.warn("%s is dated after the time of this machine, so a clock is wrong: the revisions of an earlier restore that saved no backup may repeat", chosen.name)
	}
	return firstRevision(ends, p.Member.revision, now)
}
