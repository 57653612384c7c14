// SPDX-License-Identifier: Apache-2.0

package cache

import (
	"fmt"
	"testing"

	"github.com/cleatd/cleat/internal/keyrange"
)

// growing creates one key in each revision up to its value, and does not know later ones.
type growing int64

func (g growing) CountDelta(_ keyrange.Interval, from, to int64) (int64, bool) {
	return to - from + 1, to <= int64(g)
}

func TestCounter_DerivesTheCountOfOtherRevisions(t *testing.T) {
	const keys, page = 1000, 10
	c, end := NewCounts(growing(20)), []byte("z")
	// read returns the count from a key on, and how many keys it has visited.
	read := func(first int, main int64) (total, visited int64) {
		counter := c.Counter(end, main)
		for ; visited < int64(keys-first); visited++ {
			if total, known := counter.Visit(fmt.Appendf(nil, "%04d", int64(first)+visited), visited, visited >= page); known {
				return total, visited
			}
		}
		counter.Finish(visited)
		return visited, visited
	}
	for _, step := range []struct {
		first                int
		main, total, visited int64
	}{
		{0, 10, keys, keys},
		{page, 10, keys - page, page},
		{2 * page, 15, keys - 2*page + 5, page},
		{0, 7, keys - 3, page},
		{0, 21, keys, keys},
	} {
		if total, visited := read(step.first, step.main); total != step.total || visited != step.visited {
			t.Errorf("%+v: counted %d keys and visited %d", step, total, visited)
		}
	}
}
