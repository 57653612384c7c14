// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/codec"
	"github.com/cleatd/cleat/kv/internal/eventcache"
)

// Event is one change of one key. A deletion's record has only the key and the
// revision of the deletion.
type Event struct {
	Delete bool
	Record Record
}

// change is one entry of the history. Its record is read separately.
type change struct {
	revision
	historyEntry
	record codec.Stored
}

// maxChunkChanges and maxChunkBytes limit how many changes are read together.
const (
	maxChunkChanges = 16 << 10
	maxChunkBytes   = 8 << 20
)

// Events returns the changes of r between the revisions from and to, in order
// and in whole revisions. It returns about maxBytes of them, but at least one
// revision. next is the first revision that the result does not cover, at most
// to+1 and at most one above the current revision. Events fails with
// ErrCompacted if from is compacted.
//
// Recent events come from memory, older ones from disk. Reading a single key
// costs only as much as its own changes.
func (s *Store) Events(r Range, from, to int64, maxBytes int) (events []Event, next int64, err error) {
	stored, next, err := s.storedEvents(r, from, to, maxBytes)
	if err != nil {
		return nil, 0, err
	}
	events, err = s.expandEvents(stored, r)
	return events, next, err
}

func (s *Store) storedEvents(r Range, from, to int64, maxBytes int) (events []eventcache.Event, next int64, err error) {
	if from < s.Compacted() {
		return nil, 0, ErrCompacted
	}
	to = min(to, s.Revision())
	if from > to {
		return nil, from, nil
	}
	single := len(r.End) == 0
	if !single {
		if events, next, ok := s.events.Read(r.set(), from, to, maxBytes); ok {
			return events, max(next, from), nil
		}
	}
	read := s.changesByRevision
	if single {
		read = s.changesOfKey
	}
	changes, next, err := read(r, from, to, maxBytes)
	if err != nil {
		return nil, 0, err
	}
	// The compactor deletes versions only after the compaction is visible, so
	// checking now tells whether something was missing.
	if from < s.Compacted() {
		return nil, 0, ErrCompacted
	}
	for _, c := range changes {
		events = append(events, eventcache.NewEvent(c.key, c.main, c.deleted, c.record))
	}
	return events, next, nil
}

// RecentEvents is [Store.Events] from memory only, for a reader that was
// following the history before a compaction: it also returns compacted events.
// ok is false if the event cache does not have revision from.
func (s *Store) RecentEvents(r Range, from, to int64, maxBytes int) (events []Event, next int64, ok bool) {
	stored, next, ok := s.events.Read(r.set(), from, min(to, s.Revision()), maxBytes)
	events, err := s.expandEvents(stored, r) // an error stops the store
	return events, next, ok && next > from && err == nil
}

// RetainEvents asks the event cache to keep the revisions from a revision on,
// because a reader has yet to read them; zero means none. The cache exceeds its
// size for them by the newest batch and a constant factor at most.
func (s *Store) RetainEvents(from int64) { s.events.Retain(from) }

// expandEvents takes only the keys of r from a large delete.
func (s *Store) expandEvents(stored []eventcache.Event, r Range) ([]Event, error) {
	events := slices.Grow([]Event(nil), len(stored))
	for _, e := range stored {
		if e.Large != nil {
			events = slices.AppendSeq(events, largeEvents(e, r))
			continue
		}
		record, err := s.expand(e.Record)
		if err != nil {
			return nil, err
		}
		events = append(events, Event{Delete: e.Deleted, Record: record})
	}
	return events, nil
}

// resetEvents empties the event cache and what depends on it.
func (s *Store) resetEvents(next int64) {
	s.events.Reset(next)
	s.rangeCounts.Reset()
}

// changesByRevision reads the changes of r in [from, to] with their records. It
// stops between two revisions once it has about maxBytes.
func (s *Store) changesByRevision(r Range, from, to int64, maxBytes int) (changes []change, next int64, err error) {
	changes, next, err = s.history(r, from, to, min(maxBytes, maxChunkBytes))
	if err != nil {
		return nil, 0, err
	}
	kept, err := s.readRecordsUpTo(changes, 2*maxBytes)
	if err != nil {
		return nil, 0, err
	}
	if len(kept) < len(changes) {
		next = changes[len(kept)].main
	}
	return kept, next, nil
}

// history reads the history entries of r in [from, to], without records. It
// stops between two revisions once it has about maxBytes.
func (s *Store) history(r Range, from, to int64, maxBytes int) (changes []change, next int64, err error) {
	var parts [][]change
	next, err = s.scanHistory(r, from, to, maxBytes, func(part []change) error {
		parts = append(parts, part)
		return nil
	})
	if len(parts) == 1 {
		return parts[0], next, err
	}
	return slices.Concat(parts...), next, err
}

// scanHistory is history in parts, because one revision may have millions of changes.
func (s *Store) scanHistory(r Range, from, to int64, maxBytes int, fn func([]change) error) (next int64, err error) {
	it, err := s.db.NewReadIter(&pebble.IterOptions{
		LowerBound: historyKey(revision{main: from}), UpperBound: historyKey(revision{main: to + 1}),
	})
	if err != nil {
		return 0, s.db.ReadFailed(err)
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	var part []change
	count, size, seen := 0, 0, int64(0)
	for ok := it.First(); ok; ok = it.Next() {
		c, err := s.changeAt(it)
		if err != nil {
			return 0, err
		}
		if c.main != seen && (size >= maxBytes || count >= maxChunkChanges) {
			return c.main, fn(part)
		}
		if len(part) == maxChunkChanges {
			if err := fn(part); err != nil {
				return 0, err
			}
			part = nil
		}
		seen = c.main
		if r.set().Contains(c.key) {
			part, count = append(part, c), count+1
			size += len(c.key) + max(int(c.sum.Length), estimatedRecordBytes)
		}
	}
	if err := s.iteratorError(it); err != nil {
		return 0, err
	}
	return to + 1, fn(part)
}

// estimatedRecordBytes is the least size assumed for a record that has not been
// read yet.
const estimatedRecordBytes = 512

func (s *Store) changeAt(it *pebble.Iterator) (change, error) {
	rev, err := decodeHistoryKey(it.Key())
	if err != nil {
		return change{}, s.db.ReadFailed(err)
	}
	v, err := it.ValueAndErr()
	if err != nil {
		return change{}, s.db.ReadFailed(err)
	}
	entry, err := decodeHistory(v)
	if err != nil {
		return change{}, s.db.ReadFailed(err)
	}
	entry.key = bytes.Clone(entry.key)
	return change{revision: rev, historyEntry: entry}, nil
}

// readRecordsUpTo reads the records of changes. The history is sorted by
// revision but records are sorted by key, so it reads them in key order with
// one iterator, which makes neighbours cheap. Only then their sizes are known:
// whenever they exceed maxBytes, it drops the newer half of the revisions,
// until one is left. It returns the changes that it kept.
func (s *Store) readRecordsUpTo(changes []change, maxBytes int) (kept []change, err error) {
	order := inKeyOrder(changes, func(c change) bool { return !c.deleted })
	if len(order) == 0 {
		return changes, nil
	}
	it, err := s.db.NewReadIter(&pebble.IterOptions{LowerBound: []byte{spaceKeys, 0}, UpperBound: []byte{spaceKeys + 1, 0}})
	if err != nil {
		return nil, s.db.ReadFailed(err)
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	var seek []byte
	size := 0
	for _, i := range order {
		if i >= len(changes) {
			continue
		}
		c := &changes[i]
		seek = appendVersionedKey(seek[:0], c.key, encodeVersion(c.main, false))
		if c.record, err = s.readRecord(it, seek, c.revision); err != nil {
			return nil, err
		}
		size += c.record.Size()
		for size > maxBytes && changes[0].main != changes[len(changes)-1].main {
			n := splitPoint(changes)
			for j := range changes[n:] {
				size -= changes[n+j].record.Size()
				changes[n+j].record = nil
			}
			changes = changes[:n]
		}
	}
	return changes, nil
}

// readRecord reads the record of a change, which is stored under the key seek.
func (s *Store) readRecord(it *pebble.Iterator, seek []byte, rev revision) (codec.Stored, error) {
	if it.SeekGE(seek) && bytes.Equal(it.Key(), seek) {
		return s.recordAt(it)
	}
	if err := it.Error(); err != nil {
		return nil, s.db.ReadFailed(err)
	}
	if rev.main < s.Compacted() {
		return nil, ErrCompacted
	}
	return nil, s.db.ReadFailed(fmt.Errorf("%w: revision %d.%d has no record", codec.ErrCorrupt, rev.main, rev.sub))
}

// splitPoint returns the index of the revision boundary that is nearest to the
// middle.
func splitPoint(changes []change) int {
	half := len(changes) / 2
	main := changes[half].main
	if n := slices.IndexFunc(changes, func(c change) bool { return c.main == main }); n > 0 {
		return n
	}
	return slices.IndexFunc(changes, func(c change) bool { return c.main > main })
}

// inKeyOrder returns the indexes of the wanted changes by key, then newest first, which
// is the order of the records on disk.
func inKeyOrder(changes []change, wanted func(change) bool) (order []int) {
	for i, c := range changes {
		if wanted(c) {
			order = append(order, i)
		}
	}
	slices.SortFunc(order, func(i, j int) int {
		a, b := &changes[i], &changes[j]
		return cmp.Or(bytes.Compare(a.key, b.key), cmp.Compare(b.main, a.main))
	})
	return order
}

// changesOfKey is changesByRevision for a single key. It reads the versions of
// the key, so its cost does not depend on other changes. Otherwise ten thousand
// watchers of one key each, when they reconnect, would read the whole history
// ten thousand times.
func (s *Store) changesOfKey(r Range, from, to int64, maxBytes int) (changes []change, next int64, err error) {
	key := r.Key
	it, err := s.db.NewReadIter(&pebble.IterOptions{ // newest first
		LowerBound: appendVersionedKey(nil, key, seekVersion(to)),
		UpperBound: appendVersionedKey(nil, key, seekVersion(max(from, 1)-1)),
	})
	if err != nil {
		return nil, 0, s.db.ReadFailed(err)
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	size := 0
	for ok := it.Last(); ok; ok = it.Prev() {
		_, main, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return nil, 0, s.db.ReadFailed(err)
		}
		if size >= maxBytes && size > 0 {
			return changes, main, nil
		}
		c := change{revision: revision{main: main}, historyEntry: historyEntry{key: key, deleted: deleted}}
		if !deleted {
			if c.record, err = s.recordAt(it); err != nil {
				return nil, 0, err
			}
		}
		changes = append(changes, c)
		size += len(key) + c.record.Size()
	}
	return changes, to + 1, s.iteratorError(it)
}
