// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// source is the data that a read sees. With only db set, that is the newest commit.
type source struct {
	db      database
	view    *pebble.Iterator // if set, the read sees what this iterator sees
	tables  *pebble.Batch    // if set, the read includes this batch's writes
	removed *removedItems    // if set, the read omits these items; requires tables

	// direct makes the read skip the lock that excludes the installation of a checkpoint. Only a
	// batch may set it, because a batch never overlaps an installation.
	direct bool
}

func (src source) newIter(o *pebble.IterOptions) (it diskIter, err error) {
	it.db, it.large = src.db, new(largeReader)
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
	db    database
	large *largeReader
}

// Close releases the iterator, and the one for its large records.
func (it diskIter) Close() error { return cmp.Or(it.large.close(), it.Iterator.Close()) }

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
	h, err := it.head()
	if err != nil {
		return nil, err
	}
	return it.whole(h)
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
			key = seek[1 : len(seek)-versionedKeyOverhead+1]
			ok, atKey, deleted, err = it.skipNewer(seek, key, main)
			if err != nil {
				return err
			}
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

// versionSteps is the number of versions that cost about as much to pass as a seek does.
const versionSteps = 6

// skipNewer moves from a version of a key after revision main to seek, the position of main
// among its versions. ok is false at the iterator's end, and atKey if the key has no such version.
func (it diskIter) skipNewer(seek, key []byte, main int64) (ok, atKey, deleted bool, _ error) {
	for steps := 0; ; steps++ {
		if steps < versionSteps {
			ok = it.Next()
		} else {
			ok = it.SeekGE(seek)
		}
		if !ok {
			return false, false, false, it.err()
		}
		next, version, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return false, false, false, it.db.ReadFailed(err)
		}
		atKey = bytes.Equal(next, key)
		if !atKey || version <= main {
			return true, atKey, deleted, nil
		}
	}
}

// spanOfLast walks backwards from the iterator's upper bound, and returns the smallest range with the
// last n keys that exist at revision main. It calls step for each key, and stops at its error.
func (it diskIter) spanOfLast(n, main int64, step func() error) (span Range, _ error) {
	for ok := it.Last(); ok && n > 0; {
		key, _, _, err := decodeVersionedKey(it.Key())
		if err != nil {
			return Range{}, it.db.ReadFailed(err)
		}
		span.Key = append(span.Key[:0], key...)
		var exists bool
		ok, exists, err = it.passBackwards(span.Key, main)
		if err = cmp.Or(err, step()); err != nil {
			return Range{}, err
		}
		if !exists {
			continue
		}
		n--
		if span.End == nil {
			span.End = append(bytes.Clone(span.Key), 0)
		}
	}
	return span, it.err()
}

// passBackwards moves from the oldest version of a key to that of the previous key, and reports
// whether the key exists at revision main. ok is false at the iterator's beginning.
func (it diskIter) passBackwards(key []byte, main int64) (ok, exists bool, err error) {
	for range versionSteps {
		at, version, deleted, err := decodeVersionedKey(it.Key())
		switch {
		case err != nil:
			return false, false, it.db.ReadFailed(err)
		case !bytes.Equal(at, key):
			return true, exists, nil
		case version <= main:
			exists = !deleted
		}
		if !it.Prev() {
			return false, exists, it.err()
		}
	}
	_, exists, err = it.seekKey(appendVersionedKey(nil, key, seekVersion(main)))
	if err != nil {
		return false, false, err
	}
	return it.SeekLT(appendPrefix(nil, key)), exists, it.err()
}

func (it diskIter) change() (change, error) {
	c, err := it.peekChange()
	c.key = bytes.Clone(c.key)
	return c, err
}

// peekChange is change with a key that is valid only until the iterator moves.
func (it diskIter) peekChange() (change, error) {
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
