// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"math"
	"testing"
)

func TestEntrySizes_CountNewest(t *testing.T) {
	var s entrySizes
	for i := uint64(1); i <= 100; i++ {
		s.add(i, 100<<10)
	}
	if got := s.countNewest(1 << 20); got < 7 || got > 10 {
		t.Errorf("%d entries of 100 KiB in 1 MiB", got)
	}
	if got := s.countNewest(0); got != 0 {
		t.Errorf("%d entries in 0 bytes", got)
	}
	s.remove(1, 95)
	if got := s.countNewest(1 << 40); got > 7 {
		t.Errorf("%d entries left of 5, with marks each 256 KiB", got)
	}
	s.remove(98, 100)
	s.add(98, 1)
	if s.last != 98 {
		t.Errorf("last %d, want 98", s.last)
	}
}

// A follower would wait forever for the application of bytes that it no longer has.
func TestEntrySizes_ForgetEntriesThatALeaderReplaces(t *testing.T) {
	for _, before := range []int64{1, markBytes} {
		var s entrySizes
		s.add(1, before)
		s.add(2, 100*markBytes)
		s.remove(2, 2)
		s.add(2, 1)
		s.add(3, 1)
		for index := range uint64(3) {
			if got := s.indexAfter(index, 2*markBytes); got != math.MaxUint64 {
				t.Errorf("the entries from %d to %d are too large", index+1, got)
			}
		}
	}
}
