// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"bytes"
	"slices"
	"sort"
)

// keyRange contains the keys from one to another, exclusive; a nil to means no
// upper bound.
type keyRange struct{ from, to []byte }

// newKeyRange converts a range from a request or permission: without an end it
// is a single key, and the end "\x00" means no upper bound.
func newKeyRange(key, end []byte) keyRange {
	switch {
	case len(end) == 0:
		return keyRange{key, append(key[:len(key):len(key)], 0)} // the next possible key
	case unboundedEnd(end):
		return keyRange{key, nil}
	}
	return keyRange{key, end}
}

func unboundedEnd(end []byte) bool { return len(end) == 1 && end[0] == 0 }

func compareEnds(a, b []byte) int {
	switch {
	case a == nil && b == nil:
		return 0
	case a == nil:
		return 1
	case b == nil:
		return -1
	}
	return bytes.Compare(a, b)
}

// rangeSet contains sorted ranges with gaps between them.
type rangeSet []keyRange

// mergeRanges joins ranges that overlap or touch.
func mergeRanges(all []keyRange) rangeSet {
	slices.SortFunc(all, func(a, b keyRange) int { return bytes.Compare(a.from, b.from) })
	var out rangeSet
	for _, s := range all {
		last := len(out) - 1
		if last < 0 || out[last].to != nil && bytes.Compare(out[last].to, s.from) < 0 {
			out = append(out, s)
			continue
		}
		if compareEnds(s.to, out[last].to) > 0 {
			out[last].to = s.to
		}
	}
	return out
}

func (s rangeSet) contains(wanted keyRange) bool {
	after := sort.Search(len(s), func(i int) bool { return bytes.Compare(s[i].from, wanted.from) > 0 })
	if after == 0 {
		return false
	}
	in := s[after-1]
	return compareEnds(wanted.to, in.to) <= 0 && (in.to == nil || bytes.Compare(wanted.from, in.to) < 0)
}

// fewRanges is the number of ranges up to which firstOutside asks for each gap
// between them, and so touches nothing inside of them. With more it jumps to the
// next key, which bounds the steps by the number of keys, too.
const fewRanges = 16

// firstOutside returns the first key that the set does not contain, or nil.
func (s rangeSet) firstOutside(first FirstKey) ([]byte, error) {
	var from []byte // all keys before it are contained
	for rest := s; ; {
		if n := sort.Search(len(rest), func(i int) bool { return bytes.Compare(rest[i].from, from) > 0 }); n > 0 {
			end := rest[n-1].to
			if end == nil {
				return nil, nil
			}
			if rest = rest[n:]; bytes.Compare(end, from) > 0 {
				from = end
			}
		}
		var to []byte
		if 0 < len(rest) && len(rest) <= fewRanges {
			to = rest[0].from
		}
		key, err := first(from, to)
		switch {
		case err != nil || key == nil && to == nil:
			return nil, err
		case key == nil:
			from = to
		case s.contains(newKeyRange(key, nil)):
			from = key
		default:
			return key, nil
		}
	}
}
