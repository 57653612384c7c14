// SPDX-License-Identifier: Apache-2.0

package kv

import "bytes"

// Previous returns the record that the change of a key at a revision has replaced, nil if
// there was none. It fails with ErrCompacted if the revision before is compacted.
//
// From the first call on, recent events carry that record if their put had it at hand.
func (s *Store) Previous(key []byte, rev int64) (Record, error) {
	if wanted := &s.recordCache.previousWanted; !wanted.Load() {
		wanted.Store(true)
	}
	if rev-1 < s.Compacted() {
		return nil, ErrCompacted
	}
	if record := s.events.previous(key, rev); record != nil {
		return s.expand(record)
	}
	c := s.newCollector(ReadOptions{})
	if err := s.read(Range{Key: key}, rev-1, c); err != nil || len(c.records) == 0 {
		return nil, err
	}
	return c.records[0], nil
}

const (
	// maxCarryingEvents is how many events of a revision carry their previous record,
	// which limits the search for one.
	maxCarryingEvents = 128
	// maxCarriedRecord is the size up to which a look-up costs more than sending the record.
	maxCarriedRecord = 1 << 10
)

// carried returns the record that the next event replaces, if the event should carry it.
// A record without a value may be only a head, and one of this revision is never stored.
func (t *Txn) carried(previous storedRecord) storedRecord {
	wanted := t.batch.store.recordCache.previousWanted.Load() && t.sub < maxCarryingEvents
	if !wanted || len(previous) > maxCarriedRecord || previous.valueLen() == 0 || previous.head().ModRevision() > t.base {
		return nil
	}
	return previous
}

// previous returns nil unless the event is cached and carries its previous record.
func (c *eventCache) previous(key []byte, main int64) storedRecord {
	events := c.revision(main).events
	for _, e := range events[:min(len(events), maxCarryingEvents)] {
		if e.previous != nil && bytes.Equal(e.previous.head().Key(), key) {
			return e.previous
		}
	}
	return nil
}
