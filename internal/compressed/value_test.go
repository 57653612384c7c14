// SPDX-License-Identifier: Apache-2.0

package compressed

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"
)

// sample repeats some random bytes.
func sample(random, times int) []byte {
	b := make([]byte, random)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // never fails
	return bytes.Repeat(b, times)
}

func expand(b []byte) ([]byte, error) {
	v, err := Parse(b)
	if err != nil {
		return nil, err
	}
	return v.AppendTo(nil)
}

func TestCompress_TakesOnlyWhatIsWorthIt(t *testing.T) {
	for name, c := range map[string]struct {
		value []byte
		want  bool
	}{
		"the shortest":           {sample(128, 8), true},
		"a byte less":            {sample(128, 8)[1:], false},
		"incompressible":         {sample(20_000, 1), false},
		"shrinks by a fifth":     {sample(1000, 2)[:1250], false},
		"shrinks below MaxRatio": {sample(1000, MaxRatio-2), true},
		"shrinks above MaxRatio": {sample(1000, 2*MaxRatio), false},
	} {
		if got := Compress(c.value); (got != nil) != c.want {
			t.Errorf("%s: %d bytes became %d", name, len(c.value), len(got))
		}
	}
}

func TestValue_NeverExpandsToOtherBytes(t *testing.T) {
	want := sample(200, 8)
	v := Compress(want)
	for bit := range 8 * len(v) {
		flipped := bytes.Clone(v)
		flipped[bit/8] ^= 1 << (bit % 8)
		for _, b := range [][]byte{flipped, v[:bit/8]} {
			if parsed, err := Parse(b); err == nil && parsed.Intact() || !v.Intact() {
				t.Fatalf("Intact does not tell %x from %x", b, v)
			}
			if got, err := expand(b); !errors.Is(err, ErrCorrupt) && !bytes.Equal(got, want) {
				t.Fatalf("%x expands to %x, %v", b, got, err)
			}
		}
	}
}

func FuzzValue(f *testing.F) {
	f.Add(sample(200, 1))
	f.Add([]byte(Compress(sample(200, 8))))
	f.Fuzz(func(t *testing.T, b []byte) {
		if got, _ := expand(b); len(got) > MaxRatio*len(b) {
			t.Errorf("%d bytes expand to %d", len(b), len(got))
		}
		want := bytes.Repeat(b, 8)
		if v := Compress(want); v != nil {
			if got, err := expand(v); err != nil || !bytes.Equal(got, want) || v.Len() != len(want) {
				t.Errorf("%x expands to %x, %v", want, got, err)
			}
		}
	})
}
