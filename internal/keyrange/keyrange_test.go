// SPDX-License-Identifier: Apache-2.0

package keyrange

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestUnion_ContainsTheKeysOfBothSets(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	intervals := func() (all []Interval) {
		for range random.IntN(5) {
			from := byte(1 + random.IntN(30))
			ends := [][]byte{nil, {0}, {from + 1}, {from + 2}, {from + 5}}
			all = append(all, Of([]byte{from}, ends[random.IntN(len(ends))]))
		}
		return all
	}
	for range 2000 {
		a, b := intervals(), intervals()
		all := slices.Concat(a, b)
		union := Union(Merge(a), Merge(b))
		if merged := Merge(all); fmt.Sprint(union) != fmt.Sprint(merged) {
			t.Fatalf("the union is %v, want %v", union, merged)
		}
		for k := range byte(40) {
			for _, key := range [][]byte{{k}, {k, 0}} {
				if want := slices.ContainsFunc(all, func(i Interval) bool { return i.Contains(key) }); union.Contains(key) != want {
					t.Fatalf("%v contains %v: want %v", union, key, want)
				}
			}
		}
	}
}
