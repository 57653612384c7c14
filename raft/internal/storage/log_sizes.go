// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"math"
	"sort"
)

// entrySizes tells how many of the newest entries fit into a number of bytes.
// It does not store the size of every entry, but a mark every markBytes. An entry of that size has
// a mark of its own, because the entries before the first mark are not counted.
type entrySizes struct {
	total int64 // bytes of all entries ever added
	last  uint64
	marks []mark
}

func (s *entrySizes) add(index uint64, bytes int64) { s.addRange(index, index, bytes) }

func (s *entrySizes) addRange(first, last uint64, bytes int64) {
	if n := len(s.marks); n == 0 || s.total-s.marks[n-1].total >= markBytes || bytes >= markBytes {
		s.marks = append(s.marks, mark{first - 1, s.total})
	}
	s.total += bytes
	s.last = last
}

// remove removes entries at the beginning or at the end.
func (s *entrySizes) remove(first, last uint64) {
	if last >= s.last {
		n := sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index >= first })
		s.marks = s.marks[:n]
		s.last = min(s.last, first-1)
		for i := range s.marks { // total never falls, and the removed bytes must not count after any mark
			s.marks[i].total += s.total - s.marks[n-1].total
		}
		return
	}
	n := sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index >= last })
	s.marks = append(s.marks[:0], s.marks[n:]...)
}

// countNewest counts the entries after the oldest mark from which on there are
// at most maxBytes.
func (s *entrySizes) countNewest(maxBytes int64) uint64 {
	n := sort.Search(len(s.marks), func(i int) bool { return s.total-s.marks[i].total <= maxBytes })
	if n == len(s.marks) {
		return 0
	}
	return s.last - s.marks[n].index
}

// bytesAfter returns the bytes of the entries after an index, from the mark before it on.
func (s *entrySizes) bytesAfter(index uint64) int64 {
	if index >= s.last || len(s.marks) == 0 {
		return 0
	}
	n := sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index > index })
	return s.total - s.marks[max(n-1, 0)].total
}

// indexAfter counts from the first mark at or after index, so its result is above index.
func (s *entrySizes) indexAfter(index uint64, bytes int64) uint64 {
	marks := s.marks[sort.Search(len(s.marks), func(i int) bool { return s.marks[i].index >= index }):]
	n := sort.Search(len(marks), func(i int) bool { return marks[i].total-marks[0].total > bytes })
	if n == len(marks) {
		return math.MaxUint64
	}
	return marks[n].index
}

// fit reports whether the log has entries, and all of them fit into maxBytes.
func (s *entrySizes) fit(maxBytes int64) bool {
	return len(s.marks) > 0 && s.total-s.marks[0].total <= maxBytes
}

// mark says that the entries after index begin at total bytes.
type mark struct {
	index uint64
	total int64
}

const markBytes = 256 << 10
