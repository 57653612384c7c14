// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// source is the data that a read sees. With only db set, that is the newest commit.
type source struct {
	db      database
	view    *pebble.Iterator // if set, the read sees what this iterator sees
	tables  *pebble.Batch    // if set, the read includes this batch's writes
	removed *removedItems    // and leaves out these; only with tables
	direct  bool             // the read takes no lock; only for a batch, which never overlaps an installation
}

func (src source) newIter(o *pebble.IterOptions) (it diskIter, err error) {
	it.db = src.db
	switch {
	case src.view != nil:
		it.Iterator, err = src.view.Clone(pebble.CloneOptions{IterOptions: o})
	case src.tables != nil:
		if src.removed != nil {
			o.SkipPoint = src.removed.contains
		}
		it.Iterator, err = src.tables.NewIter(o)
	case src.direct:
		it.Iterator, err = src.db.NewIter(o)
	default:
		it.Iterator, err = src.db.NewReadIter(o)
	}
	if err != nil {
		return it, src.db.ReadFailed(err)
	}
	return it, nil
}

// spaceIter returns an iterator over all of Pebble's keys that begin with a byte.
func (src source) spaceIter(space byte) (diskIter, error) {
	return src.newIter(&pebble.IterOptions{LowerBound: []byte{space, 0}, UpperBound: []byte{space + 1, 0}})
}

// keysIter returns an iterator over the versions of the keys of r.
func (src source) keysIter(r Range) (diskIter, error) {
	o := &pebble.IterOptions{
		LowerBound:   appendPrefix(nil, r.Key),
		UpperBound:   []byte{spaceKeys + 1, 0},
		UseL6Filters: len(r.End) == 0 && src.db.Filters.Useful(),
	}
	if keys := r.interval(); keys.To != nil && !keys.Empty() {
		o.UpperBound = appendPrefix(nil, keys.To)
	}
	return src.newIter(o)
}

// diskIter is a Pebble iterator that decodes the store's keys and values. Its unexported
// methods pass their errors through database.ReadFailed, which may stop the store.
type diskIter struct {
	*pebble.Iterator
	db database
}

func (it diskIter) err() error {
	if err := it.Error(); err != nil {
		return it.db.ReadFailed(err)
	}
	return nil
}

// cloneRecord returns a copy of the record under the iterator.
func (it diskIter) cloneRecord() (codec.Stored, error) {
	record, err := it.record()
	return bytes.Clone(record), err
}

// record returns the record under the iterator; it is valid until the
// iterator moves.
func (it diskIter) record() (codec.Stored, error) {
	v, err := it.ValueAndErr()
	if err != nil {
		return nil, it.db.ReadFailed(err)
	}
	_, record, err := decodeVersionedValue(v)
	if err != nil {
		return nil, it.db.ReadFailed(err)
	}
	return record, nil
}

// seekKey moves to the first version of one key at or after seek, and returns its revision.
// exists is false if that version is a tombstone, or if there is none.
func (it diskIter) seekKey(seek []byte) (main int64, exists bool, err error) {
	if !it.SeekPrefixGE(seek) {
		return 0, false, it.err()
	}
	_, main, deleted, err := decodeVersionedKey(it.Key())
	if err != nil {
		return 0, false, it.db.ReadFailed(err)
	}
	return main, !deleted, nil
}

// walkVersions calls fn for each key in r that has a version, in key order, with
// the revision of its newest version and whether it exists at revision main. If
// it does, the iterator is at that record. The iterator must be limited to
// spaceKeys. steps, if not nil, counts the keys.
func (it diskIter) walkVersions(r Range, main int64, steps *atomic.Uint64,
	fn func(key []byte, newest int64, exists bool) error) error {
	keys := r.interval()
	if keys.Empty() {
		return nil
	}
	var seek []byte
	for ok := it.SeekGE(appendPrefix(nil, r.Key)); ok; {
		if steps != nil {
			steps.Add(1)
		}
		key, newest, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return it.db.ReadFailed(err)
		}
		if !keys.EndsAfter(key) {
			break
		}
		atKey := true // otherwise the key was created after main, and the iterator has left it
		if newest > main {
			seek = appendVersionedKey(seek[:0], key, seekVersion(main))
			key = seek[1 : len(seek)-10]
			var next []byte
			ok = it.SeekGE(seek)
			if !ok {
				err = it.Error()
			} else {
				next, _, deleted, err = decodeVersionedKey(it.Key())
			}
			if err != nil {
				return it.db.ReadFailed(err)
			}
			atKey = ok && bytes.Equal(next, key)
		}
		if err := fn(key, newest, atKey && !deleted); err != nil {
			return err
		}
		if atKey {
			ok = it.NextPrefix()
		}
	}
	return it.err()
}

func (it diskIter) change() (change, error) {
	rev, err := decodeHistoryKey(it.Key())
	if err != nil {
		return change{}, it.db.ReadFailed(err)
	}
	v, err := it.ValueAndErr()
	if err != nil {
		return change{}, it.db.ReadFailed(err)
	}
	entry, err := decodeHistory(v)
	if err != nil {
		return change{}, it.db.ReadFailed(err)
	}
	entry.key = bytes.Clone(entry.key)
	return change{revision: rev, historyEntry: entry}, nil
}

// appliedIndex returns the log index up to which the iterator sees everything.
func (it diskIter) appliedIndex() (uint64, error) {
	index, err := it.number(metaApplied, 0)
	return uint64(index), err
}

// number returns the number under a meta key, or missing if there is none.
func (it diskIter) number(name string, missing int64) (int64, error) {
	if key := metaKey(name); !it.SeekGE(key) || !bytes.Equal(it.Key(), key) {
		return missing, it.err()
	}
	value, err := it.ValueAndErr()
	if err != nil {
		return 0, it.db.ReadFailed(err)
	}
	n, err := decodeNumber(value)
	if err != nil {
		return 0, it.db.ReadFailed(err)
	}
	return int64(n), nil
}
