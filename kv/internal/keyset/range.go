// SPDX-License-Identifier: Apache-2.0

// Package keyset has two kinds of sets of keys: a [Range], as etcd's requests name one, and
// a sorted [List] that takes less memory than its keys have bytes.
//
// Package kv keeps the keys of a large delete in a List, which the event cache shares.
package keyset

import "bytes"

// Range has the fields and the meaning of kv.Range, and converts from it.
type Range struct {
	Key, End []byte
}

// Unbounded reports whether the range has no end.
func (r Range) Unbounded() bool { return len(r.End) == 1 && r.End[0] == 0 }

// Upper returns the exclusive upper bound of a range that has one.
func (r Range) Upper() []byte {
	if len(r.End) == 0 {
		return append(bytes.Clone(r.Key), 0)
	}
	return r.End
}

// Empty reports whether the range can have no key.
func (r Range) Empty() bool {
	return len(r.End) > 0 && !r.Unbounded() && bytes.Compare(r.Key, r.End) >= 0
}

// Contains reports whether the range selects a key.
func (r Range) Contains(key []byte) bool {
	if len(r.End) == 0 {
		return bytes.Equal(key, r.Key)
	}
	return bytes.Compare(key, r.Key) >= 0 && (r.Unbounded() || bytes.Compare(key, r.End) < 0)
}
