// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"

	"github.com/cockroachdb/pebble/v2"
)

// Item is an item of a side table. A missing one has a nil Key.
type Item struct{ Key, Value []byte }

// Around returns the last item of a side table before key, and the first from key
// on.
func (s *Store) Around(table byte, key []byte) (before, from Item, err error) {
	return s.around(s.db.NewReadIter, table, key)
}

// Around is [Store.Around] including the batch's own writes.
func (b *Batch) Around(table byte, key []byte) (before, from Item, err error) {
	b.store.batchSteps.Add(1)
	before, from, err = b.store.around(b.tableReader().NewIter, table, key)
	return before, from, b.keepError(err)
}

func (s *Store) around(open func(*pebble.IterOptions) (*pebble.Iterator, error), table byte, key []byte) (before, from Item, err error) {
	it, err := open(&pebble.IterOptions{LowerBound: tableKey(table, nil), UpperBound: tableKey(table+1, nil)})
	if err != nil {
		return Item{}, Item{}, s.db.ReadFailed(err)
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	if it.SeekLT(tableKey(table, key)) {
		if before, err = itemAt(it); err != nil {
			return Item{}, Item{}, s.db.ReadFailed(err)
		}
	}
	if it.Next() { // from before the first item, too
		if from, err = itemAt(it); err != nil {
			return Item{}, Item{}, s.db.ReadFailed(err)
		}
	}
	return before, from, s.iteratorError(it)
}

// First returns the first key of a side table from one key up to, not including,
// another, or nil. Unlike [Store.Around] it skips no deleted items outside of them.
func (s *Store) First(table byte, from, to []byte) ([]byte, error) {
	return s.first(s.db.NewReadIter, table, from, to)
}

// First is [Store.First] including the batch's own writes.
func (b *Batch) First(table byte, from, to []byte) ([]byte, error) {
	b.store.batchSteps.Add(1)
	key, err := b.store.first(b.tableReader().NewIter, table, from, to)
	return key, b.keepError(err)
}

func (s *Store) first(open func(*pebble.IterOptions) (*pebble.Iterator, error), table byte, from, to []byte) (_ []byte, err error) {
	it, err := open(&pebble.IterOptions{LowerBound: tableKey(table, from), UpperBound: tableKey(table, to)})
	if err != nil {
		return nil, s.db.ReadFailed(err)
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	if !it.First() {
		return nil, s.iteratorError(it)
	}
	k := it.Key()
	return bytes.Clone(k[2 : len(k)-1]), nil
}

func itemAt(it *pebble.Iterator) (Item, error) {
	value, err := it.ValueAndErr()
	k := it.Key()
	return Item{Key: bytes.Clone(k[2 : len(k)-1]), Value: bytes.Clone(value)}, err
}

// DeleteBefore removes the items of a side table before key, at the cost of one.
func (b *Batch) DeleteBefore(table byte, key []byte) {
	_ = b.keepError(b.tableWriter().DeleteRange(tableKey(table, nil), tableKey(table, key), nil)) // Commit returns it
}
