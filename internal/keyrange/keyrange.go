// SPDX-License-Identifier: Apache-2.0

// Package keyrange computes with intervals of keys, and with sets of them. Package auth
// uses it for permissions, state for the cost of transactions, and api for their checks.
//
// Intervals share the memory of the keys that they were made from, and never change it.
package keyrange

import (
	"bytes"
	"slices"
	"sort"
)

// Interval is the keys from From up to, not including, To. A nil To means no upper bound.
type Interval struct{ From, To []byte }

// Of converts a range as etcd's requests and permissions have it: without an end it is a
// single key, and the end "\x00" means no upper bound.
func Of(key, end []byte) Interval {
	switch {
	case len(end) == 0:
		return Interval{key, append(slices.Clip(key), 0)} // the next possible key
	case Unbounded(end):
		return Interval{key, nil}
	}
	return Interval{key, end}
}

// Unbounded reports whether the end of one of etcd's ranges means no upper bound.
func Unbounded(end []byte) bool { return len(end) == 1 && end[0] == 0 }

// EndsAfter reports whether a key is below the upper bound.
func (i Interval) EndsAfter(key []byte) bool { return i.To == nil || bytes.Compare(key, i.To) < 0 }

func (i Interval) endsLaterThan(o Interval) bool { return o.To != nil && i.EndsAfter(o.To) }

// Empty reports whether the interval contains no key.
func (i Interval) Empty() bool { return !i.EndsAfter(i.From) }

// Contains reports whether the interval contains a key.
func (i Interval) Contains(key []byte) bool {
	return bytes.Compare(i.From, key) <= 0 && i.EndsAfter(key)
}

// Overlaps reports whether each interval ends after the start of the other.
func (i Interval) Overlaps(o Interval) bool { return i.EndsAfter(o.From) && o.EndsAfter(i.From) }

// Hull returns an interval that contains both.
func (i Interval) Hull(o Interval) Interval {
	if bytes.Compare(o.From, i.From) < 0 {
		i.From = o.From
	}
	if o.endsLaterThan(i) {
		i.To = o.To
	}
	return i
}

// Intersect returns the keys that both contain, which may be none.
func (i Interval) Intersect(o Interval) Interval {
	if bytes.Compare(i.From, o.From) < 0 {
		i.From = o.From
	}
	if i.endsLaterThan(o) {
		i.To = o.To
	}
	return i
}

// Set contains sorted intervals with gaps between them, so lookups are binary searches.
type Set []Interval

// Merge sorts intervals in place, and joins those that overlap or touch.
func Merge(all []Interval) (s Set) {
	slices.SortFunc(all, func(a, b Interval) int { return bytes.Compare(a.From, b.From) })
	for _, i := range all {
		s = s.extend(i)
	}
	return s
}

// Union takes linear time, and changes neither set.
func Union(a, b Set) (s Set) {
	if len(b) == 0 {
		return a
	}
	for len(a)+len(b) > 0 {
		if len(a) == 0 || len(b) > 0 && bytes.Compare(b[0].From, a[0].From) < 0 {
			a, b = b, a
		}
		s, a = s.extend(a[0]), a[1:]
	}
	return s
}

// extend adds an interval that starts no earlier than those in the set.
func (s Set) extend(i Interval) Set {
	last := len(s) - 1
	if last < 0 || s[last].To != nil && bytes.Compare(s[last].To, i.From) < 0 {
		return append(s, i)
	}
	s[last] = s[last].Hull(i)
	return s
}

// StartedBy returns the number of intervals that start at or before a key.
func (s Set) StartedBy(key []byte) int {
	return sort.Search(len(s), func(i int) bool { return bytes.Compare(s[i].From, key) > 0 })
}

// Contains reports whether the set contains a key.
func (s Set) Contains(key []byte) bool {
	n := s.StartedBy(key)
	return n > 0 && s[n-1].EndsAfter(key)
}

// Covers reports whether one interval of the set contains both the start and the end of i.
func (s Set) Covers(i Interval) bool {
	n := s.StartedBy(i.From)
	return n > 0 && s[n-1].EndsAfter(i.From) && !i.endsLaterThan(s[n-1])
}
