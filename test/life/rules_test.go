// SPDX-License-Identifier: Apache-2.0

package life

import (
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"
	"time"
)

var (
	errLost      = errors.New("an acknowledged write is lost")
	errInvented  = errors.New("the store has a write that nobody sent")
	errRevision  = errors.New("a revision is out of order")
	errGap       = errors.New("a watcher has missed or repeated an event")
	errExclusion = errors.New("two clients hold one lock")
	errGrowth    = errors.New("it does not stay level")
)

// write is one value of a counter.
type write struct {
	count, revision int64
	seen            time.Time
}

// tally has the known writes of a counter that only one client increments. The client increments
// it only from the last known value, so at most one further write can have an unknown outcome.
type tally struct {
	mu      sync.Mutex
	writes  []write // under mu; the one at index i has the count i+1
	highest int64   // under mu; the highest revision, including those that a restore took back
}

// observe records the counter as the response to a write or a linearizable read has shown it.
func (t *tally) observe(count, revision int64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	last := t.lastLocked()
	switch {
	case count < last.count:
		return fmt.Errorf("%w: the counter is %d, and was %d at revision %d", errLost, count, last.count, last.revision)
	case count > last.count+1:
		return fmt.Errorf("%w: the counter is %d, and was %d", errInvented, count, last.count)
	case count == last.count && revision != last.revision:
		return fmt.Errorf("%w: count %d has revision %d, and had %d", errRevision, count, revision, last.revision)
	case count == last.count:
		return nil
	case revision <= t.highest:
		return fmt.Errorf("%w: count %d has revision %d, after %d", errRevision, count, revision, t.highest)
	}
	t.writes, t.highest = append(t.writes, write{count, revision, time.Now()}), revision
	return nil
}

func (t *tally) last() write {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lastLocked()
}

func (t *tally) lastLocked() write {
	if len(t.writes) == 0 {
		return write{}
	}
	return t.writes[len(t.writes)-1]
}

// lastWhere returns the last write for which a claim holds. It must hold for all earlier ones too.
func (t *tally) lastWhere(holds func(write) bool) write {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := sort.Search(len(t.writes), func(i int) bool { return !holds(t.writes[i]) })
	if n == 0 {
		return write{}
	}
	return t.writes[n-1]
}

// rewind forgets the writes after the revision of a restore, and returns their number.
func (t *tally) rewind(revision int64) int64 {
	kept := t.lastWhere(func(w write) bool { return w.revision <= revision }).count
	t.mu.Lock()
	defer t.mu.Unlock()
	forgotten := int64(len(t.writes)) - kept
	t.writes = t.writes[:kept]
	return forgotten
}

// ringSize is the number of keys in which a writer keeps its last counts. They show the loss of
// an older write, and the data still does not grow.
const ringSize = 1024

// checkRing compares the slots of a ring with its counter, which must have reached a count. The
// transaction that sets the counter to n also sets slot n%ringSize to n.
func checkRing(slots map[int64]int64, counter, atLeast int64) error {
	if counter < atLeast {
		return fmt.Errorf("%w: the counter is %d, want at least %d", errLost, counter, atLeast)
	}
	for n := counter; n > max(0, counter-ringSize); n-- {
		if got := slots[n%ringSize]; got != n {
			return fmt.Errorf("%w: slot %d has %d, want %d", errLost, n%ringSize, got, n)
		}
	}
	if int64(len(slots)) > min(counter, ringSize) {
		return fmt.Errorf("%w: %d slots for the count %d", errInvented, len(slots), counter)
	}
	return nil
}

// cursor is what a watcher knows of the counters.
type cursor struct {
	revision int64
	counts   map[string]int64
}

// advance applies an event. Each revision changes at most one counter, by one.
func (c *cursor) advance(key string, count, revision int64) error {
	if revision <= c.revision {
		return fmt.Errorf("%w: an event of revision %d follows revision %d", errRevision, revision, c.revision)
	}
	if count != c.counts[key]+1 {
		return fmt.Errorf("%w: %s is %d at revision %d, after %d", errGap, key, count, revision, c.counts[key])
	}
	c.revision, c.counts[key] = revision, count
	return nil
}

// replace takes what the watcher has read after a compaction. A restore or a recovery may have
// lowered the counts, but never the revision.
func (c *cursor) replace(read *cursor) error {
	if read.revision < c.revision {
		return fmt.Errorf("%w: a read has revision %d, after %d", errRevision, read.revision, c.revision)
	}
	*c = *read
	return nil
}

// checkToken compares a fencing token with one that was given out before its holder asked for the lock.
func checkToken(token, earlier int64) error {
	if token <= earlier {
		return fmt.Errorf("%w: the fencing token is %d, after %d", errRevision, token, earlier)
	}
	return nil
}

// checkFence judges a write that was guarded by a lock. Each such write stores the holder's fencing
// token, and returns the token before it. The first of a turn must follow an earlier holder's, and
// any other must follow the holder's own.
func checkFence(token, before int64, first bool) error {
	if first && before == token {
		return fmt.Errorf("%w: the first write with token %d was applied twice", errInvented, token)
	}
	if first && before > token || !first && before != token {
		return fmt.Errorf("%w: the holder of token %d wrote after that of %d", errExclusion, token, before)
	}
	return nil
}

// minSamples is the length from which a series has three samples in each third.
const minSamples = 9

// growth returns the medians of the first and the last third of a series. Medians ignore the peak
// of a compaction or of a burst of connections.
func growth(series []int64) (early, late int64) {
	third := max(1, len(series)/3)
	median := func(part []int64) int64 { return slices.Sorted(slices.Values(part))[len(part)/2] }
	return median(series[:third]), median(series[len(series)-third:])
}

// checkLevel fails if a series has grown by more than an allowance.
func checkLevel(series []int64, allowance int64) error {
	early, late := growth(series)
	if late-early > allowance {
		return fmt.Errorf("%w: it grew from %d to %d, by more than %d", errGrowth, early, late, allowance)
	}
	return nil
}
