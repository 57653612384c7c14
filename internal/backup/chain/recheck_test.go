// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"context"
	"os"
	"testing"

	"github.com/cleatd/cleat/internal/backup/objects"
)

// countingStore counts the names that it lists.
type countingStore struct {
	objects.Store
	names int
}

func (s *countingStore) List(ctx context.Context, prefix, after string) ([]objects.Info, error) {
	listed, err := s.Store.List(ctx, prefix, after)
	s.names += len(listed)
	return listed, err
}

func TestRecheck_ListsFromTheLastBase(t *testing.T) {
	s := newSource(t)
	s.base()
	for range 10 {
		s.piece(1)
	}
	s.base()
	s.piece(1)
	last := s.piece(1)
	c := s.open()
	counted := &countingStore{Store: c.store}
	c.store = counted

	must(t, c.Recheck(t.Context()))
	const want = 5 // three pieces, and the base with its marker
	if counted.names != want || c.RecheckNames() != want-1 || c.Newest().Name() != last.Name() {
		t.Errorf("it has listed %d names, expects %d, and ends with %s", counted.names, c.RecheckNames(), c.Newest().Name())
	}
}

func TestRecheck_FindsWhatTheNewestMomentLacks(t *testing.T) {
	// The objects are: base 0, pieces 1 and 2, base 3, pieces 4 to 6.
	for name, c := range map[string]struct {
		deleted []int
		newest  int // -1: none
	}{
		"an object before the last base does not matter":  {[]int{1}, 6},
		"the chain ends before a missing piece":           {[]int{5}, 4},
		"an earlier base stands in for the last one":      {[]int{3}, 6},
		"an earlier base does not if it lacks its pieces": {[]int{1, 3}, 0},
		"nothing can be restored without a base":          {[]int{0, 3}, -1},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSource(t)
			all := []*Object{s.base(), s.piece(1), s.piece(1), s.base(), s.piece(1), s.piece(1), s.piece(1)}
			listed := s.open()
			for _, i := range c.deleted {
				must(t, os.Remove(s.file(all[i])))
			}
			must(t, listed.Recheck(t.Context()))
			got := listed.Newest()
			if (got == nil) != (c.newest < 0) || got != nil && got.Name() != all[c.newest].Name() {
				t.Errorf("the newest object is %+v, want number %d", got, c.newest)
			}
		})
	}
}
