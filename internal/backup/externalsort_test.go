// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
)

// More data than fits in memory is sorted with limited memory.
func TestExternalSort_MergesRuns(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "runs"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	random := rand.New(rand.NewPCG(3, 6))
	for _, memory := range []int{1, 1000, 100_000, 1 << 30} {
		s := &externalSort{file: f, memory: memory, pause: onward}
		var want []string
		for i := range 5000 {
			key := fmt.Sprintf("%08d-%d", random.IntN(1000), i)
			want = append(want, key)
			if err := s.add([]byte(key), bytes.Repeat([]byte{1}, random.IntN(50))); err != nil {
				t.Fatal(err)
			}
			if len(s.buffer) > max(memory, 200) {
				t.Fatalf("%d bytes are in memory, limit %d", len(s.buffer), memory)
			}
		}
		slices.Sort(want)
		var got []string
		if err := s.finish(); err != nil {
			t.Fatal(err)
		}
		if err := s.each(func(key, _ []byte) error { got = append(got, string(key)); return nil }); err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(got, want) {
			t.Errorf("with %d bytes of memory: out of order", memory)
		}
	}
}

// However many runs there are, only one value is in memory.
func TestExternalSort_LargeValuesNeedLittleMemory(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "runs"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	s := &externalSort{file: f, memory: 1, pause: onward}
	value := make([]byte, 1<<20)
	for i := range 100 {
		if err := s.add(fmt.Appendf(nil, "%03d", i), value); err != nil {
			t.Fatal(err)
		}
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if err := s.finish(); err != nil {
		t.Fatal(err)
	}
	if err := s.each(func(_, value []byte) error { return nil }); err != nil {
		t.Fatal(err)
	}
	runtime.ReadMemStats(&after)
	if took := after.TotalAlloc - before.TotalAlloc; took > 20<<20 {
		t.Errorf("%d runs took %d bytes", len(s.runs), took)
	}
}
