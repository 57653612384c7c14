// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"
	"errors"
	"iter"
	"slices"

	"github.com/cleatd/cleat/kv/internal/cache"
)

// Event is one change of one key. A deletion's record has only the key and the
// revision of the deletion.
type Event struct {
	Delete bool
	Record Record
}

// Events returns the changes of r between the revisions from and to, in order
// and in whole revisions. It returns about maxBytes of them, but at least one
// revision. next is the first revision that the result does not cover, at most
// to+1 and at most one above the current revision. Events fails with
// ErrCompacted if from is compacted.
//
// Recent events come from memory, older ones from disk. Reading a single key
// costs only as much as its own changes. A range also costs in proportion to its keys or to the
// changes of other keys, whichever are fewer. That work is limited for each call, so the result may
// be empty although next is not above to.
func (s *Store) Events(r Range, from, to int64, maxBytes int) (events []Event, next int64, err error) {
	stored, next, err := s.storedEvents(r, from, to, maxBytes)
	if err != nil {
		return nil, 0, err
	}
	events, err = expandEvents(s.db, stored, r)
	return events, next, err
}

func (s *Store) storedEvents(r Range, from, to int64, maxBytes int) (events []cache.Event, next int64, err error) {
	if from < s.Compacted() {
		return nil, 0, ErrCompacted
	}
	to = min(to, s.Revision())
	if from > to {
		return nil, from, nil
	}
	if len(r.End) > 0 {
		return s.eventsOfRange(r, from, to, maxBytes)
	}
	changes, next, err := s.changes.changesOfKey(r, from, to, maxBytes)
	if err != nil {
		return nil, 0, err
	}
	return s.completeEvents(changes, from, next)
}

// eventsOfRange shares the results of searches between the readers of a range.
func (s *Store) eventsOfRange(r Range, from, to int64, maxBytes int) (events []cache.Event, next int64, err error) {
	events, next, ok := s.chunks.Read(r.interval(), from, to, maxBytes)
	if ok {
		return events, next, nil
	}
	walk := versionWalk{source: s.source(), keys: r, from: from, to: next - 1, maxBytes: maxBytes}
	events, next, err = s.searchEvents(&walk)
	if err == nil && walk.steps > 0 {
		s.chunks.Add(r.interval(), from, next, events)
		s.searchSteps.Add(uint64(walk.steps))
	}
	return events, next, err
}

// searchEvents lets a walk race a scan of the event cache, or else of the history.
func (s *Store) searchEvents(w *versionWalk) (events []cache.Event, next int64, err error) {
	r, from, to, maxBytes := w.keys, w.from, w.to, w.maxBytes
	var changes []change
	events, next, cached := s.events.Read(r.interval(), from, to, maxBytes,
		func(n int) bool { return w.keepPace(n / cacheSkipsPerStep) })
	if !cached {
		changes, next, err = s.changes.history(r, from, to, maxBytes,
			func(n int) bool { return w.keepPace(n / diskSkipsPerStep) })
	}
	if err = cmp.Or(err, w.close()); err != nil {
		return nil, 0, err
	}
	if walked, end := w.result(); end > max(next, from) {
		changes, next = walked, end
	} else if cached {
		return events, max(next, from), nil
	}
	kept, err := s.changes.readRecordsUpTo(changes, 2*maxBytes)
	if err != nil {
		return nil, 0, err
	}
	if len(kept) < len(changes) {
		next = changes[len(kept)].main
	}
	return s.completeEvents(kept, from, next)
}

// completeEvents returns the events of the changes in [from, next) that were read from disk.
// It fails if some may be missing.
func (s *Store) completeEvents(changes []change, from, next int64) ([]cache.Event, int64, error) {
	// The compactor deletes versions only after the compaction is visible, so
	// checking now tells whether something was missing.
	if from < s.Compacted() {
		return nil, 0, ErrCompacted
	}
	return eventsOf(changes), next, nil
}

func eventsOf(changes []change) []cache.Event {
	events := make([]cache.Event, len(changes))
	for i, c := range changes {
		events[i] = cache.NewEvent(c.key, c.main, c.deleted, c.record)
	}
	return events
}

// RecentEvents is [Store.Events] from memory only, for a reader that was
// following the history before a compaction: it also returns compacted events.
// ok is false if the event cache does not have revision from.
func (s *Store) RecentEvents(r Range, from, to int64, maxBytes int) (events []Event, next int64, ok bool) {
	stored, next, ok := s.events.Read(r.interval(), from, min(to, s.Revision()), maxBytes, nil)
	events, err := expandEvents(s.db, stored, r) // an error stops the store
	return events, next, ok && next > from && err == nil
}

// LargeRevision returns all events of a revision one at a time, if they are too many to hold
// at once, and otherwise nil. A chunk of [Store.Events] has that many only at its beginning.
//
// Like [Store.RecentEvents] it ignores compactions while the revision is in memory. After
// that a compaction or a disk error can end the events early: the last one then has no record.
func (s *Store) LargeRevision(rev int64) iter.Seq[Event] {
	cached, ok := s.events.LargeRevision(rev)
	if ok && cached == nil || !ok && !s.changes.isLarge(rev) {
		return nil
	}
	return func(yield func(Event) bool) {
		var err error
		if ok {
			err = yieldEvents(s.db, cached, everything, yield)
		} else {
			err = s.changes.scanRevision(rev, func(part []change) error {
				return yieldEvents(s.db, eventsOf(part), everything, yield)
			})
		}
		if err != nil && !errors.Is(err, errEnough) {
			yield(Event{})
		}
	}
}

// RetainEvents asks the event cache to keep the revisions from a revision on,
// because a reader has yet to read them; zero means none. The cache exceeds its
// size for them by the newest batch and a constant factor at most.
func (s *Store) RetainEvents(from int64) { s.events.Retain(from) }

// yieldEvents decompresses the records of events, one at a time. It replaces a large delete by
// one event for each of its keys within r. It returns errEnough if yield stops it.
func yieldEvents(db database, stored []cache.Event, r Range, yield func(Event) bool) error {
	for _, e := range stored {
		if e.Large != nil {
			main := e.Record.Head().ModRevision()
			for key := range e.Large.Within(r.interval()) {
				if !yield(Event{Delete: true, Record: Record(cache.NewEvent(key, main, true, nil).Record)}) {
					return errEnough
				}
			}
			continue
		}
		record, err := expand(db, e.Record)
		if err != nil {
			return err
		}
		if !yield(Event{Delete: e.Deleted, Record: record}) {
			return errEnough
		}
	}
	return nil
}

// expandEvents collects the events of yieldEvents.
func expandEvents(db database, stored []cache.Event, r Range) ([]Event, error) {
	events := slices.Grow([]Event(nil), len(stored))
	collect := func(e Event) bool {
		events = append(events, e)
		return true
	}
	if err := yieldEvents(db, stored, r, collect); err != nil {
		return nil, err
	}
	return events, nil
}

// resetEvents empties the event cache and what depends on it.
func (s *Store) resetEvents(next int64) {
	s.events.Reset(next)
	s.chunks.Reset()
	s.rangeCounts.Reset()
}
