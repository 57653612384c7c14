// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatd/cleat/internal/keyrange"
)

// allKeys returns all keys of up to two letters from a small alphabet, so that
// every response can be checked key by key.
func allKeys() (keys [][]byte) {
	letters := []byte{0, 'a', 'b', 0xff}
	for _, first := range letters {
		keys = append(keys, []byte{first})
		for _, second := range letters {
			keys = append(keys, []byte{first, second})
		}
	}
	return keys
}

func within(key, from, end []byte) bool {
	switch {
	case len(end) == 0:
		return bytes.Equal(key, from)
	case keyrange.Unbounded(end):
		return bytes.Compare(key, from) >= 0
	}
	return bytes.Compare(key, from) >= 0 && bytes.Compare(key, end) < 0
}

// A range is allowed if each possible key in it is allowed.
func TestRangeSet_ContainsARangeIfItContainsEachKey(t *testing.T) {
	keys := allKeys()
	var probes [][]byte // keys and their successors, to include what lies between two keys
	for _, k := range keys {
		probes = append(probes, k, append(bytes.Clone(k), 0), append(bytes.Clone(k), 0, 0), append(bytes.Clone(k), 0xff, 0xff, 0xff))
	}
	random := rand.New(rand.NewPCG(1, 2))
	pick := func() []byte { return keys[random.IntN(len(keys))] }
	end := func(from []byte) []byte {
		for {
			switch random.IntN(6) {
			case 0:
				return nil
			case 1:
				return []byte{0}
			}
			if e := pick(); bytes.Compare(from, e) < 0 {
				return e
			}
			if bytes.Equal(from, []byte{0xff, 0xff}) {
				return nil
			}
		}
	}
	for range 20_000 {
		type granted struct{ from, end []byte }
		var grants []granted
		var all []keyrange.Interval
		for range random.IntN(4) {
			from := pick()
			g := granted{from, end(from)}
			grants = append(grants, g)
			all = append(all, keyrange.Of(g.from, g.end))
		}
		from := pick()
		to := end(from)
		want := true
		for _, p := range probes {
			allowed := false
			for _, g := range grants {
				allowed = allowed || within(p, g.from, g.end)
			}
			want = want && (allowed || !within(p, from, to))
		}
		if got := keyrange.Merge(all).Covers(keyrange.Of(from, to)); got != want {
			t.Fatalf("%q to %q with %q: %t, want %t", from, to, grants, got, want)
		}
	}
}

func TestRangeSet_FindsTheFirstKeyOutside(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	key := func(i int) []byte { return []byte{byte(i)} }
	for range 2000 {
		var ranges []keyrange.Interval
		for range random.IntN(4 * fewRanges) {
			from := 1 + random.IntN(250)
			ends := [][]byte{nil, key(from + 1), key(from + 4), key(from - 1)}
			if random.IntN(100) == 0 {
				ends = [][]byte{{0}}
			}
			ranges = append(ranges, keyrange.Of(key(from), ends[random.IntN(len(ends))]))
		}
		set := keyrange.Merge(ranges)
		var keys [][]byte
		var want []byte
		for i := range 256 {
			inside := set.Covers(keyrange.Of(key(i), nil))
			if inside && random.IntN(2) == 0 || random.IntN(300) == 0 {
				keys = append(keys, key(i))
				if !inside && want == nil {
					want = key(i)
				}
			}
		}
		steps := 0
		got, err := firstOutside(set, func(from, to []byte) ([]byte, error) {
			steps++
			i, _ := slices.BinarySearchFunc(keys, from, bytes.Compare)
			if i == len(keys) || to != nil && bytes.Compare(keys[i], to) >= 0 {
				return nil, nil
			}
			return keys[i], nil
		})
		if err != nil || !bytes.Equal(got, want) || steps > min(len(set), len(keys)+fewRanges)+1 {
			t.Fatalf("keys %x in %x: found %x in %d steps, want %x: %v", keys, set, got, steps, want, err)
		}
	}
}
