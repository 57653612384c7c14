// SPDX-License-Identifier: Apache-2.0

package keyset

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatd/cleat/internal/keyrange"
)

func TestList_FindsTheKeysOfARange(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	key := func() []byte { return fmt.Appendf(nil, "%b", random.IntN(1000)) }
	for _, n := range []int{1, keysPerBlock, keysPerBlock + 1, 700} {
		var keys [][]byte
		for len(keys) < n {
			if k := key(); !slices.ContainsFunc(keys, keyrange.Of(k, nil).Contains) {
				keys = append(keys, k)
			}
		}
		slices.SortFunc(keys, bytes.Compare)
		list := newArena(t, n).NewList()
		for _, k := range keys {
			list.Add(k, 0)
		}
		list.Seal()
		for i := range 1000 {
			r := keyrange.Of(key(), [][]byte{nil, {0}, key()}[i%3])
			want := slices.DeleteFunc(slices.Clone(keys), func(k []byte) bool { return !r.Contains(k) })
			var got [][]byte
			for k := range list.Within(r) {
				got = append(got, bytes.Clone(k))
			}
			if !slices.EqualFunc(got, want, bytes.Equal) {
				t.Fatalf("%q of %d keys: %q, want %q", r, n, got, want)
			}
		}
	}
}
