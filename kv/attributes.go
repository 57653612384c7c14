// SPDX-License-Identifier: Apache-2.0

package kv

import "github.com/cockroachdb/pebble/v2"

// Pebble keeps these bits beside the key of a separated record, so that they can be read
// without the blob file. A missing bit means nothing: older tables lack it.
const (
	firstInRevision pebble.ShortAttribute = 1 << iota // read by compactions
	withoutLease                                      // read by range deletes
)

func shortAttribute(key []byte, _ int, value []byte) (a pebble.ShortAttribute, _ error) {
	if key[0] != spaceKeys {
		return 0, nil
	}
	h, err := decodeHead(value)
	if err != nil || h.large {
		return 0, err
	}
	if h.sub == 0 {
		a |= firstInRevision
	}
	if h.record.Head().Lease() == 0 {
		a |= withoutLease
	}
	return a, nil
}

func hasAttribute(it *pebble.Iterator, bit pebble.ShortAttribute) bool {
	value := it.LazyValue()
	a, known := value.TryGetShortAttribute()
	return known && a&bit != 0
}

// oldVersionAt describes the version under the iterator, which has a revision.
func (it diskIter) oldVersionAt(main int64, deleted bool) (oldVersion, error) {
	value := it.LazyValue()
	v := oldVersion{revision: revision{main: main}, deleted: deleted, size: value.Len()}
	if hasAttribute(it.Iterator, firstInRevision) {
		return v, nil
	}
	h, err := it.head()
	v.sub, v.largeSize = h.sub, h.storedLen
	return v, err
}
