// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/cockroachkvs"
)

// Keys on disk are sorted by key, then newest first.
func FuzzKeyOrder(f *testing.F) {
	f.Add([]byte("a"), []byte("a\x00"), uint16(1), uint16(2))
	f.Add([]byte("a"), []byte("a"), uint16(9), uint16(2))
	f.Add([]byte{9}, []byte{0, 9}, uint16(1), uint16(1))
	f.Fuzz(func(t *testing.T, a, b []byte, va, vb uint16) {
		if len(a) == 0 || len(b) == 0 {
			return
		}
		x, y := appendVersionedKey(nil, a, uint64(va)+1), appendVersionedKey(nil, b, uint64(vb)+1)
		want := strings.Compare(string(a), string(b))
		if want == 0 {
			want = cmp.Compare(vb, va)
		}
		got := cockroachkvs.Comparer.Compare(x, y)
		if got != want {
			t.Errorf("%x@%d against %x@%d: %d, want %d", a, va, b, vb, got, want)
		}
		if cockroachkvs.Comparer.Split(x) != len(appendPrefix(nil, a)) {
			t.Errorf("%x splits at %d", x, cockroachkvs.Comparer.Split(x))
		}
		if key, main, _, err := decodeVersionedKey(x); err != nil || string(key) != string(a) || main != int64(uint64(va)+1)>>1 {
			t.Errorf("%x splits into %x %d %v", x, key, main, err)
		}
		if want < 0 && string(a) != string(b) {
			sep := cockroachkvs.Comparer.Separator(nil, x, y)
			if cockroachkvs.Comparer.Compare(x, sep) > 0 || cockroachkvs.Comparer.Compare(sep, y) >= 0 {
				t.Errorf("%x does not separate %x and %x", sep, x, y)
			}
		}
	})
}
