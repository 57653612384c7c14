// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"encoding/json"
	"slices"
	"sync/atomic"
	"time"
)

// The time of day can be wrong by years, so nothing is deleted on its word alone. The
// cluster counts its uptime instead: each leader adds what its monotonic clock has
// measured since the last update. Time in which no member runs, and a little at each
// restart, is not counted, so the uptime never advances faster than true time.
//
// The count is one item of the ledger, which older versions store like any other. An
// update has the old and the new value, up to about 15 KB. The item also has two histories:
//
//   - Marks say which revision was current at an uptime. They give the age of revisions.
//   - Epochs are readings of the time of day, minus the uptime. Each one predicts the
//     time of day now. Their median is wrong only if the clock was for half of them.

const (
	clockBucket = "clock"
	clockKey    = "uptime"

	epochInterval = 6 * time.Hour // of uptime
	maxEpochs     = 56            // two weeks

	// The distance between two marks is at most their age divided by markDensity.
	markDensity = 24
)

type clockRecord struct {
	Uptime time.Duration `json:"uptime"`
	Epochs []int64       `json:"epochs"` // in Unix milliseconds, oldest first
	Marks  []mark        `json:"marks"`  // oldest first
}

type mark struct {
	Uptime   time.Duration `json:"at"`
	Revision int64         `json:"rev"`
}

// clockReading is the record as this member has read it. It never changes.
type clockReading struct {
	clockRecord
	raw  []byte    // nil: the ledger has none yet
	seen time.Time // when it was first read, with a monotonic reading
}

func (r *clockReading) uptime() time.Duration { return r.Uptime + time.Since(r.seen) }

// clock holds the last reading; never nil after New.
type clock struct{ atomic.Pointer[clockReading] }

func (c *clock) start() {
	now := time.Now()
	c.Store(&clockReading{Epochs: []int64{now.UnixMilli()}, seen: now})
}

// readClock returns the last reading if the record cannot be read. That can only delay a
// deletion, and the store reports its own failure.
func (m *Machine) readClock() *clockReading {
	last := m.clock.Load()
	raw, _ := m.LedgerGet(time.Time{}, clockBucket, []byte(clockKey))
	if raw == nil || bytes.Equal(raw, last.raw) {
		return last
	}
	next := &clockReading{raw: raw, seen: time.Now()}
	if json.Unmarshal(raw, &next.clockRecord) != nil || len(next.Epochs) == 0 {
		return last
	}
	m.clock.Store(next)
	return next
}

// Uptime returns how long the cluster has run at least.
func (m *Machine) Uptime() time.Duration { return m.readClock().uptime() }

// ExpectedTime returns the time of day as earlier readings and the uptime predict it. It
// follows a clock that was set, or a downtime, after at most a week of uptime.
func (m *Machine) ExpectedTime() time.Time {
	r := m.readClock()
	epochs := slices.Sorted(slices.Values(r.Epochs))
	return time.UnixMilli(epochs[(len(epochs)-1)/2]).Add(r.uptime())
}

// ConfirmedTime returns the latest time that has passed both by now, a reading of the time
// of day, and by [Machine.ExpectedTime].
func (m *Machine) ConfirmedTime(now time.Time) time.Time {
	if expected := m.ExpectedTime(); expected.Before(now) {
		return expected
	}
	return now
}

// RevisionAged returns the newest revision that is known to have been current at least age
// of uptime ago, or zero.
func (m *Machine) RevisionAged(age time.Duration) int64 {
	r := m.readClock()
	for _, k := range slices.Backward(r.Marks) {
		if r.uptime()-k.Uptime >= age {
			return k.Revision
		}
	}
	return 0
}

// AdvanceClock calls propose with the command that stores the uptime, the current revision
// and, if one is due, the reading now of the time of day. The result of the command is
// ErrConflict if another one was faster. The error is that of propose.
func (m *Machine) AdvanceClock(now time.Time, propose func(command []byte) error) error {
	r, revision := m.readClock(), m.store.Revision()
	next := clockRecord{Uptime: r.uptime(), Epochs: r.Epochs}
	if next.Uptime/epochInterval > r.Uptime/epochInterval {
		next.Epochs = append(slices.Clone(r.Epochs[max(len(r.Epochs)-maxEpochs+1, 0):]), now.Add(-next.Uptime).UnixMilli())
	}
	next.Marks = addMark(r.Marks, mark{next.Uptime, revision}, m.OldestRevision())
	op := Op{Bucket: clockBucket, Key: []byte(clockKey), If: Equals, Old: r.raw}
	if r.raw == nil {
		op.If = Absent
	}
	op.Value, _ = json.Marshal(next) // cannot fail: it has only numbers
	defer m.readClock()              // the count continues from the first reading of the new record
	return propose(LedgerCommand(now, []Op{op}))
}

// addMark returns the marks with a new one, without those up to the compacted revision, and
// thinned so that their number grows with the logarithm of the oldest one's age.
func addMark(marks []mark, newest mark, compacted int64) (kept []mark) {
	for _, k := range append(slices.Clone(marks), newest) {
		n := len(kept)
		switch {
		case k.Revision <= compacted || n > 0 && k.Revision == kept[n-1].Revision:
		case n > 1 && k.Uptime-kept[n-2].Uptime <= (newest.Uptime-k.Uptime)/markDensity:
			kept[n-1] = k
		default:
			kept = append(kept, k)
		}
	}
	return kept
}
