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
// From the first call on, recent events carry that record if their put had it at hand.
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
// A record without a value may be only a head, and one of this revision is never stored.
func (t *Txn) carried(previous codec.Stored) codec.Stored {
	wanted := t.batch.store.recordCache.PreviousWanted() && t.sub < eventcache.MaxCarrying
	if !wanted || len(previous) > recordcache.MaxPrevious || previous.ValueLen() == 0 || previous.Head().ModRevision() > t.base {
		return nil
	}
	return previous
}
