// SPDX-License-Identifier: Apache-2.0

package keyset

import (
	"fmt"
	"maps"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func TestMap_AgreesWithAGoMap(t *testing.T) {
	for _, limit := range []int{0, 20 << 10, 1 << 30} {
		random, a := rand.New(rand.NewPCG(1, uint64(limit))), newArena(t, limit)
		key := func() string {
			return fmt.Sprintf("%b", random.IntN(20_000)) + strings.Repeat("x", random.IntN(50)/49*4000)
		}
		m, want := a.NewMap(), map[string]int64{}
		for range 100 {
			l, fresh := a.NewList(), map[string]int64{}
			for range random.IntN(100) {
				k := key()
				if number, known := want[k]; !known && random.IntN(2) == 0 {
					fresh[k], want[k] = int64(len(want)+1), int64(len(want)+1)
				} else if number == 0 {
					m.Add([]byte(k))
					want[k] = 0
				}
			}
			for _, k := range slices.Sorted(maps.Keys(fresh)) {
				l.Add([]byte(k), fresh[k])
			}
			l.Seal()
			m.AddList(l)
			sought := make([]string, 100)
			for i := range sought {
				sought[i] = key()
			}
			slices.Sort(sought[:70])
			for _, k := range sought {
				number, known := want[k]
				if got, found := m.Get([]byte(k)); got != number || found != known {
					t.Fatalf("%s has the number %d (found: %t), want %d (%t)", k, got, found, number, known)
				}
			}
			if random.IntN(4) == 0 {
				compareFrom(t, m, want, key())
			}
		}
		if a.Err() != nil || len(m.runs) > bits.Len(uint(len(want))) {
			t.Errorf("%d keys are in %d runs: %v", len(want), len(m.runs), a.Err())
		}
	}
}

func compareFrom(t *testing.T, m *Map, want map[string]int64, from string) {
	t.Helper()
	c := m.From([]byte(from))
	for _, k := range slices.Sorted(maps.Keys(want)) {
		if k >= from && (!c.Next() || string(c.Key) != k || c.Number != want[k]) {
			t.Fatalf("from %s: got %s with %d, want %s with %d", from, c.Key, c.Number, k, want[k])
		}
	}
	if c.Next() {
		t.Fatalf("from %s: %s follows the last key", from, c.Key)
	}
}

func TestMap_MergesNoAscendingKeys(t *testing.T) {
	a := newArena(t, 0)
	m, want := a.NewMap(), map[string]int64{}
	for i := range 4 * maxUnsortedBytes / unsortedOverhead {
		key := fmt.Sprintf("key-%06d", i)
		m.Add([]byte(key))
		want[key] = 0
	}
	compareFrom(t, m, want, "")
	if len(m.runs) != 1 || len(a.free) > 0 {
		t.Errorf("%d runs, and released blocks of %d sizes", len(m.runs), len(a.free))
	}
}
