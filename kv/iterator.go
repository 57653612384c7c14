// SPDX-License-Identifier: Apache-2.0

package kv

import "cmp"

// Iterator reads the stored versions of a view's keys: in key order, and newest first
// within a key. That includes tombstones, and compacted versions that are not deleted
// yet. A move returns false at the end or after an error; see [Iterator.Err]. One
// goroutine uses it at a time, and closes it.
type Iterator struct {
	it     diskIter
	seek   []byte
	record []byte // buffer for Record
	err    error

	key      []byte
	revision int64
	deleted  bool
}

// Iterator returns an iterator over a range that is not empty. Its first move must be SeekGE.
func (v *View) Iterator(r Range) (*Iterator, error) {
	it, err := v.source().keysIter(r)
	if err != nil {
		return nil, err
	}
	return &Iterator{it: it}, nil
}

// SeekGE moves to the newest version of the first key at or after key.
func (i *Iterator) SeekGE(key []byte) bool {
	i.seek = appendPrefix(i.seek[:0], key)
	return i.decode(i.it.SeekGE(i.seek))
}

// Next moves to the next older version, or else to the next key.
func (i *Iterator) Next() bool { return i.decode(i.it.Next()) }

// NextKey moves to the newest version of the next key.
func (i *Iterator) NextKey() bool { return i.decode(i.it.NextPrefix()) }

// Version describes the current version. The key is valid until the next move.
func (i *Iterator) Version() (key []byte, revision int64, deleted bool) {
	return i.key, i.revision, i.deleted
}

// Record reads the current version. It is valid until the next move.
func (i *Iterator) Record() (Record, error) {
	record, err := i.it.record()
	if err != nil {
		return nil, err
	}
	return expandIn(i.it.db, &i.record, record)
}

// Head is Record for callers who do not need the value, which the result may lack.
func (i *Iterator) Head() (head Record, valueBytes int, err error) {
	h, err := i.it.head()
	return h.record.Head(), h.valueSize(), err
}

// Err returns the first error of a move.
func (i *Iterator) Err() error { return i.err }

// Close releases the iterator, but not its view.
func (i *Iterator) Close() error { return i.it.Close() }

func (i *Iterator) decode(found bool) bool {
	if !found {
		i.err = cmp.Or(i.err, i.it.err())
		return false
	}
	var err error
	i.key, i.revision, i.deleted, err = decodeVersionedKey(i.it.Key())
	if err != nil {
		i.err = i.it.db.ReadFailed(err)
	}
	return i.err == nil
}
