// SPDX-License-Identifier: Apache-2.0

package state

import (
	"time"

	"github.com/cleatd/cleat/kv"
)

// A restore, a recovery and a forced take-over may lose writes whose revisions clients have seen.
// If the cluster used those revisions again, a watch that resumes would skip events, a cache would
// pass for current, and a fencing token would fall. So each of the three begins a new history:
//
//  1. It records the lineage, which says how much of the former history is kept (lineage.go).
//  2. It raises the revision to [FirstRevision], by a revision without changes.
//  3. It compacts up to that revision. A watcher of the former history starts below it, so it is
//     canceled as compacted, and its client reads again.
//  4. It gives every lease its whole TTL. The stored remaining time may be from before a renewal
//     that was lost, and the holder of a lock relies on that renewal.
//
// A recovery and a take-over take these steps in one command. A restore takes them while it loads
// the snapshot; see package backup. A closed cluster that is opened again (fence.go) keeps its ID, and
// skips the first.
//
// The first revision must be above all that any former history has reached. That includes lost
// writes, and histories of which nothing is known here, such as a second site that has taken over,
// or an earlier restore that saved no backup. The only thing that they share is the time. So the
// first revision is the clock's: revisionsPerSecond for each second since the epoch.
//
// Every history begins at revision 1, or at the clock's revision of that moment. As long as it makes
// fewer than revisionsPerSecond on average, it stays below the clock's revision. A history that
// begins later is therefore above all that the others have reached until then.
//
// The clock's revision may not be above the highest one that is known: a clock is behind, or was
// ahead, or an administrator has chosen a revision. The new history then begins blindStep above the
// known one, which covers that many lost writes.
//
// Not covered:
//
//   - While a clock is wrong, a history of which nothing is known.
//   - A former cluster that goes on writing for so long that it reaches the new history.
//   - A recovery applies entries that may never have been committed. A key that they wrote keeps its
//     revision, which the lost majority may have given to another write.
//
// The clock adds 3×10¹² a year, however many histories begin. Revisions therefore keep the 14 digits
// that Lua's cjson prints until 2056.
const (
	revisionsPerSecond = 1e5
	blindStep          = 1e9
)

// epoch precedes every cluster of cleat.
var epoch = time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)

// MaxKnownRevision limits the argument of [FirstRevision], which may come from the name of a file.
const MaxKnownRevision = 1 << 60

// FirstRevision returns the revision at which a new history begins. known is the highest revision
// that a former history is known to have reached.
func FirstRevision(known int64, now time.Time) int64 {
	return above(known, ClockRevision(now))
}

// ClockRevision returns the revision below which all histories are at a time, if no clock was wrong.
func ClockRevision(now time.Time) int64 {
	return int64(max(now.Sub(epoch), 0) / (time.Second / revisionsPerSecond))
}

func above(known, first int64) int64 {
	if first > known {
		return first
	}
	return min(known, MaxKnownRevision) + blindStep
}

// beginHistory takes steps 2 to 4. The proposer has chosen first before the command's turn, so the
// state may have passed it. No lease keeper runs in a cluster that is recovered, follows or is closed.
func (a *applier) beginHistory(first int64) error {
	first = above(a.revision(), first)
	a.batch.Replay(kv.Change{Main: first, Record: kv.Record{}})
	a.batch.MarkIncomplete()
	if _, err := a.compactReplayed(first); err != nil {
		return err
	}
	for _, l := range a.machine.leases.All() {
		if l.Remaining == l.TTL {
			continue
		}
		if err := a.machine.leases.Checkpoint(leaseTable{a.batch}, l.Ref(), l.TTL); err != nil {
			return err
		}
	}
	return nil
}
