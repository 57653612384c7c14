// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"github.com/cleatd/cleat/kv/internal/codec"
	"github.com/cleatd/cleat/kv/internal/eventcache"
	"github.com/cleatd/cleat/kv/internal/recordcache"
)

// Previous returns the record that the change of a key at a revision has replaced, nil if
// there was none. It fails with ErrCompacted if the revision before is compacted.
//
// After the first call, a put that finds the replaced record in memory attaches it to its
// event, so that later calls need no read from Pebble.
func (s *Store) Previous(key []byte, rev int64) (Record, error) {
	s.recordCache.WantPrevious()
	if rev-1 < s.Compacted() {
		return nil, ErrCompacted
	}
	if record := s.events.Previous(key, rev); record != nil {
		return expand(s.db, record)
	}
	c := newCollector(s.db, ReadOptions{})
	if err := s.read(Range{Key: key}, rev-1, c); err != nil || len(c.records) == 0 {
		return nil, err
	}
	return c.records[0], nil
}

// carried returns the record that the next event replaces, if the event should carry it.
// It carries none without a value, because that may be only the head of a record. Nor does it
// carry one that the same transaction has written, because that record is never stored.
func (t *Txn) carried(previous codec.Stored) codec.Stored {
	wanted := t.batch.store.recordCache.PreviousWanted() && t.sub < eventcache.MaxCarrying
	if !wanted || len(previous) > recordcache.MaxPrevious || previous.ValueLen() == 0 || previous.Head().ModRevision() > t.base {
		return nil
	}
	return previous
}
