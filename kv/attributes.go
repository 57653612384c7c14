// SPDX-License-Identifier: Apache-2.0

package kv

import "github.com/cockroachdb/pebble/v2"

// Pebble keeps these bits beside the key of a separated record, so that they can be read
// without the blob file. A missing bit means nothing: older tables lack it.
const (
	firstInRevision pebble.ShortAttribute = 1 << iota // for compactions
	withoutLease                                      // for range deletes
)

func shortAttribute(key []byte, _ int, value []byte) (a pebble.ShortAttribute, _ error) {
	if key[0] != spaceKeys {
		return 0, nil
	}
	sub, record, err := decodeVersionedValue(value)
	if err != nil {
		return 0, err
	}
	if sub == 0 {
		a |= firstInRevision
	}
	if record.Head().Lease() == 0 {
		a |= withoutLease
	}
	return a, nil
}

func hasAttribute(it *pebble.Iterator, bit pebble.ShortAttribute) bool {
	value := it.LazyValue()
	a, known := value.TryGetShortAttribute()
	return known && a&bit != 0
}

// subRevisionAt returns the sub-revision of the version under the iterator.
func subRevisionAt(it *pebble.Iterator) (uint32, error) {
	if hasAttribute(it, firstInRevision) {
		return 0, nil
	}
	v, err := it.ValueAndErr()
	if err != nil {
		return 0, err
	}
	sub, _, err := decodeVersionedValue(v)
	return sub, err
}
