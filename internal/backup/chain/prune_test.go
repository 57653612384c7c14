// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestPrune_KeepsTheWindow(t *testing.T) {
	s := newSource(t)
	var bases []*Object
	for range 4 {
		bases = append(bases, s.base())
		s.piece(10)
	}
	abandoned := filepath.Join(filepath.Dir(s.file(bases[0])), bases[0].To.String()+"-0000000000000001.base.zst")
	stray := s.file(bases[0]) + ".copy"
	must(t, os.WriteFile(abandoned, nil, 0o600), os.WriteFile(stray, nil, 0o600))
	prune := func(since time.Duration) error {
		_, err := s.open().Prune(context.Background(), since, nil)
		return err
	}
	for _, step := range [][2]int64{{-100, 1}, {11, 1}, {20, 11}} {
		must(t, prune(time.Duration(step[0])*time.Second))
		s.wantRanges(step[1], 41)
	}
	if _, err := os.Stat(abandoned); err == nil {
		t.Error("an incomplete base is left")
	}
	must(t, os.Remove(stray))
	s.corrupt(bases[2])
	s.wantBroken(prune(25*time.Second), bases[2].Name(), 0)
	s.wantRanges(11, 41)
	must(t, prune(time.Hour))
	s.wantRanges(31, 41)
	if left, err := os.ReadDir(filepath.Dir(abandoned)); len(left) != 3 {
		t.Errorf("left are %v, %v, want a base, its marker and a piece", left, err)
	}
}

// Two members write at once. One begins a new range with a base, and the other continues the old
// range up to a later base. Their estimates of the uptime differ, so the later base looks older.
func TestPrune_KeepsTheBaseOfAnOverlappingRange(t *testing.T) {
	s := newSource(t)
	s.base()
	s.put(5)
	other := *s
	s.base() // at revision 6, with an uptime of 6 seconds
	s.put(5)
	other.pending.Entries = slices.Concat(other.pending.Entries, s.pending.Entries)
	o, p := other.cut()
	must(t, other.open().WritePiece(t.Context(), o, p, nil))
	other.uptimeError = -8 * time.Second
	other.base() // at revision 11, with an uptime of 3 seconds
	s.piece(5)
	s.wantRanges(1, 11, 6, 16)

	_, err := s.open().Prune(t.Context(), 4*time.Second, nil)
	must(t, err)
	s.wantRanges(1, 11, 6, 16)

	_, err = s.open().Prune(t.Context(), 7*time.Second, nil)
	must(t, err)
	s.wantRanges(6, 16)
}

// A member with other recipients has written a base, and no piece leads to it or from it. The
// usual recipients pass over that base, and so still need the one before it.
func TestPrune_KeepsTheBaseThatTheRecipientsOfThePiecesNeed(t *testing.T) {
	s := newSource(t)
	ours := s.encrypt()
	usual := s.keys
	s.base()
	s.piece(1)
	s.encrypt()
	s.base() // at revision 2
	s.keys = usual
	prune := func(since time.Duration) {
		t.Helper()
		_, err := s.open().Prune(t.Context(), since, nil)
		must(t, err)
	}

	prune(3 * time.Second) // the next piece may still be in flight
	s.piece(5)
	s.wantReplay(Moment{}, 7, ours)

	s.base() // at revision 7
	s.piece(1)
	prune(3 * time.Second)
	s.wantReplay(Moment{Revision: 5}, 5, ours)

	prune(8 * time.Second)
	s.wantRanges(7, 8)
}

func TestPrune_ContinuesAfterAChangeOfRecipients(t *testing.T) {
	for name, hasGap := range map[string]bool{"the chain continues": false, "the chain has a gap": true} {
		t.Run(name, func(t *testing.T) {
			s := newSource(t)
			s.encrypt()
			s.base()
			s.piece(1)
			current := s.encrypt()
			if hasGap {
				s.put(1)
			} else {
				s.piece(1)
			}
			s.base()
			s.piece(1)
			_, err := s.open().Prune(t.Context(), time.Hour, nil)
			must(t, err)
			s.wantRanges(3, 4)
			s.wantReplay(Moment{}, 4, current)
		})
	}
}
