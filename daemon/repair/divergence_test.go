// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"slices"
	"testing"

	"github.com/cleatd/cleat/kv"
)

func TestFindDivergent_ReturnsTheMinority(t *testing.T) {
	for name, c := range map[string]struct {
		digests map[uint64]uint32
		want    []uint64
	}{
		"nobody":      {nil, nil},
		"alike":       {map[uint64]uint32{1: 5, 2: 5, 3: 5}, nil},
		"one":         {map[uint64]uint32{1: 5, 2: 6, 3: 5}, []uint64{2}},
		"all":         {map[uint64]uint32{1: 5, 2: 6, 3: 7}, []uint64{0}},
		"one of two":  {map[uint64]uint32{1: 5, 2: 6}, []uint64{0}},
		"two of five": {map[uint64]uint32{1: 5, 2: 5, 3: 5, 4: 6, 5: 7}, []uint64{4, 5}},
	} {
		got := findDivergent(c.digests)
		slices.Sort(got)
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func FuzzParseSlice(f *testing.F) {
	f.Add(appendSlice(nil, kv.Slice{From: kv.Cursor{Stage: kv.StageKeys, Key: "k", Main: 3}, Compacted: -1, Revision: 5, Horizon: 4, Cost: 9}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if s, err := parseSlice(b); err == nil {
			if again, err := parseSlice(appendSlice(nil, s)); err != nil || again != s {
				t.Errorf("%+v became %+v, %v", s, again, err)
			}
		}
		if h, err := parseSliceHash(b); err == nil {
			if again, err := parseSliceHash(h.append(nil)); err != nil || again != h {
				t.Errorf("%+v became %+v, %v", h, again, err)
			}
		}
	})
}
