// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/cache"
	"github.com/cleatd/cleat/kv/internal/codec"
)

// History reads the changes of a range, newest first, in chunks. Between two
// chunks it keeps none of Pebble's files. One goroutine uses it at a time.
type History struct {
	store  *Store
	keys   Range
	since  int64    // the oldest revision to read
	before revision // exclusive upper bound of the changes that are still unread
	ended  bool
}

// History returns a reader for the changes of r from the current revision back
// to since, or to the compact revision if that is later.
func (s *Store) History(r Range, since int64) *History {
	return &History{store: s, keys: r, since: since, before: revision{main: s.Revision() + 1}}
}

// Next returns the next changes: at most limit, and about maxBytes of them. It
// returns none at the end. check is called after every few hundred changes that
// were read, those of other keys included; its error aborts the call.
func (h *History) Next(limit, maxBytes int, check func() error) ([]Event, error) {
	if h.ended || h.keys.interval().Empty() {
		return nil, nil
	}
	chunk := historyChunk{limit: limit, maxBytes: maxBytes, check: check}
	read := h.readRange
	if len(h.keys.End) == 0 {
		read = h.readKey
	}
	full, err := read(&chunk)
	h.ended = !full
	events, corrupt := expandEvents(h.store.db, chunk.events, everything)
	return events, cmp.Or(err, corrupt)
}

// historyChunk collects the changes of one call of Next.
type historyChunk struct {
	limit, maxBytes int
	check           func() error

	events      []cache.Event
	bytes, seen int
}

func (c *historyChunk) full() bool { return len(c.events) >= c.limit || c.bytes >= c.maxBytes }

func (c *historyChunk) add(e cache.Event) {
	c.events = append(c.events, e)
	c.bytes += e.Record.Size()
}

func (c *historyChunk) visit() error {
	c.seen++
	if c.seen%keysPerCheck != 0 || c.check == nil {
		return nil
	}
	return c.check()
}

// readRange reads the history backwards. It returns true if the chunk is full.
//
// The compactor deletes only what a visible compaction has discarded. So nothing
// from the compact revision on is missing, if that is read after the iterator
// was created.
func (h *History) readRange(c *historyChunk) (full bool, err error) {
	s := h.store
	it, err := s.source().newIter(&pebble.IterOptions{
		LowerBound: historyKey(revision{main: max(h.since, 0)}),
		UpperBound: historyKey(h.before),
	})
	if err != nil {
		return false, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	records, err := source{db: s.db, view: it.Iterator}.spaceIter(spaceKeys)
	if err != nil {
		return false, err
	}
	defer func() { err = cmp.Or(err, records.Close()) }()
	keys, compacted := h.keys.interval(), s.Compacted()
	var seek []byte
	for ok := it.Last(); ok; ok = it.Prev() {
		if c.full() {
			return true, nil
		}
		change, err := it.change()
		if err != nil {
			return false, err
		}
		if change.main < compacted {
			return false, nil
		}
		if err := c.visit(); err != nil {
			return false, err
		}
		h.before = change.revision
		if !keys.Contains(change.key) {
			continue
		}
		if !change.deleted {
			seek = appendVersionedKey(seek[:0], change.key, encodeVersion(change.main, false))
			change.record, err = s.changes.readRecord(records, seek, change.revision)
			if err != nil {
				return false, err
			}
		}
		c.add(cache.NewEvent(change.key, change.main, change.deleted, change.record))
	}
	return false, it.err()
}

// readKey is readRange for a single key. It reads the versions of the key, so its
// cost does not depend on other changes.
func (h *History) readKey(c *historyChunk) (full bool, err error) {
	s, key := h.store, h.keys.Key
	it, err := s.source().newIter(&pebble.IterOptions{
		LowerBound: appendVersionedKey(nil, key, seekVersion(h.before.main-1)),
		UpperBound: appendVersionedKey(nil, key, seekVersion(max(h.since, 1)-1)),
	})
	if err != nil {
		return false, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	compacted := s.Compacted()
	for ok := it.First(); ok; ok = it.Next() {
		if c.full() {
			return true, nil
		}
		_, main, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return false, s.db.ReadFailed(err)
		}
		if main < compacted {
			return false, nil
		}
		if err := c.visit(); err != nil {
			return false, err
		}
		h.before = revision{main: main}
		var record codec.Stored
		if !deleted {
			record, err = it.cloneRecord()
			if err != nil {
				return false, err
			}
		}
		c.add(cache.NewEvent(key, main, deleted, record))
	}
	return false, it.err()
}
