// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"

	"github.com/cockroachdb/pebble/v2"
)

// Item is an item of a side table. A missing one has a nil Key.
type Item struct{ Key, Value []byte }

// Get returns a value of a side table, nil if it is missing.
func (s *Store) Get(table byte, key []byte) ([]byte, error) { return s.db.Read(tableKey(table, key)) }

// Scan calls fn in order for each key of a side table that has the prefix. The
// slices are valid only during the call. An error from fn stops the scan.
func (s *Store) Scan(table byte, prefix []byte, fn func(key, value []byte) error) error {
	return s.source().scan(table, prefix, fn)
}

func (src source) scan(table byte, prefix []byte, fn func(key, value []byte) error) (err error) {
	lower := tableKey(table, prefix)
	lower = lower[:len(lower)-1] // without the terminator, so that it is a prefix
	it, err := src.newIter(&pebble.IterOptions{LowerBound: append(lower, 0), UpperBound: prefixEnd(lower)})
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	for ok := it.First(); ok; ok = it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return src.db.ReadFailed(err)
		}
		k := it.Key()
		if err := fn(k[2:len(k)-1], v); err != nil {
			return err
		}
	}
	return it.err()
}

// prefixEnd returns the first key after all those with the prefix, in the form
// that the comparer needs.
func prefixEnd(prefix []byte) []byte {
	end := append([]byte(nil), prefix...)
	for i := len(end) - 1; i >= 0; i-- {
		if end[i] != 0xff {
			end[i]++
			return append(end[:i+1], 0)
		}
	}
	return nil
}

// Around returns the last item of a side table before key, and the first from key
// on.
func (s *Store) Around(table byte, key []byte) (before, from Item, err error) {
	return s.source().around(table, key)
}

// Around is [Store.Around] including the batch's own writes.
func (b *Batch) Around(table byte, key []byte) (before, from Item, err error) {
	b.store.batchSteps.Add(1)
	before, from, err = b.source().around(table, key)
	return before, from, b.keepError(err)
}

func (src source) around(table byte, key []byte) (before, from Item, err error) {
	it, err := src.newIter(&pebble.IterOptions{LowerBound: tableKey(table, nil), UpperBound: tableKey(table+1, nil)})
	if err != nil {
		return Item{}, Item{}, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	if it.SeekLT(tableKey(table, key)) {
		before, err = itemAt(it)
		if err != nil {
			return Item{}, Item{}, src.db.ReadFailed(err)
		}
	}
	if err := it.err(); err != nil {
		return Item{}, Item{}, err
	}
	if it.Next() { // from before the first item, too
		from, err = itemAt(it)
		if err != nil {
			return Item{}, Item{}, src.db.ReadFailed(err)
		}
	}
	return before, from, it.err()
}

// First returns the first key of a side table from one key up to, not including,
// another, or nil. Unlike [Store.Around] it skips no deleted items outside of them.
func (s *Store) First(table byte, from, to []byte) ([]byte, error) {
	return s.source().first(table, from, to)
}

// First is [Store.First] including the batch's own writes.
func (b *Batch) First(table byte, from, to []byte) ([]byte, error) {
	b.store.batchSteps.Add(1)
	key, err := b.source().first(table, from, to)
	return key, b.keepError(err)
}

func (src source) first(table byte, from, to []byte) (_ []byte, err error) {
	it, err := src.newIter(&pebble.IterOptions{LowerBound: tableKey(table, from), UpperBound: tableKey(table, to)})
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	if !it.First() {
		return nil, it.err()
	}
	k := it.Key()
	return bytes.Clone(k[2 : len(k)-1]), nil
}

func itemAt(it diskIter) (Item, error) {
	value, err := it.ValueAndErr()
	k := it.Key()
	return Item{Key: bytes.Clone(k[2 : len(k)-1]), Value: bytes.Clone(value)}, err
}

// DeleteBefore removes the items of a side table before key, at the cost of one.
func (b *Batch) DeleteBefore(table byte, key []byte) {
	_ = b.keepError(b.tableWriter().DeleteRange(tableKey(table, nil), tableKey(table, key), nil)) // Commit returns it
}
