// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/record"

	"github.com/cleatd/cleat/test/support/unraced"
)

// manifestOf returns records of these sizes without zeros, and the offset of the last.
func manifestOf(t *testing.T, sizes ...int) (manifest []byte, last int) {
	t.Helper()
	var file bytes.Buffer
	w := record.NewWriter(&file)
	for _, size := range sizes {
		last = file.Len()
		if _, err := w.WriteRecord(bytes.Repeat([]byte{0x5a}, size)); err != nil {
			t.Fatal(err)
		}
	}
	return file.Bytes(), last
}

func TestManifest_LastRecordIsTornOnlyIfACrashExplainsIt(t *testing.T) {
	unraced.Skip(t, "a long sequential sweep")
	for name, sizes := range map[string][]int{
		"within a sector":          {100, 100},
		"length in another sector": {sectorBytes - chunkHeader - 5, 700},
		"in two blocks":            {blockBytes - 700, 1400},
		"after padding":            {blockBytes - chunkHeader - 3, 700},
		"after an empty chunk":     {blockBytes - 2*chunkHeader, 700},
	} {
		t.Run(name, func(t *testing.T) {
			whole, last := manifestOf(t, sizes...)
			for at := last; at < len(whole); at++ {
				if _, corrupt := findCorruption(whole[:at]); corrupt {
					t.Fatalf("cut at byte %d: damaged", at)
				}
				torn, sector := bytes.Clone(whole), at-at%sectorBytes
				clear(torn[max(sector, last):min(sector+sectorBytes, len(torn))])
				for _, size := range []int{at, len(torn)} {
					if _, corrupt := findCorruption(torn[:size]); corrupt {
						t.Fatalf("the sector of byte %d is missing, of %d bytes: damaged", at, size)
					}
				}
				if at < blockBytes && last > blockBytes-chunkHeader {
					continue // padding
				}
				flipped := bytes.Clone(whole)
				flipped[at] ^= 1 << (at % 8)
				if _, corrupt := findCorruption(flipped); !corrupt {
					t.Errorf("a bit of byte %d is flipped: not damaged", at)
				}
			}
		})
	}
}

func TestManifest_GarbageInTheLastSectorIsCorruption(t *testing.T) {
	whole, _ := manifestOf(t, sectorBytes-chunkHeader, 100, 100)
	random, torn := rand.NewChaCha8([32]byte{}), 0
	for range 1000 {
		_, _ = random.Read(whole[sectorBytes:]) // never fails
		if _, corrupt := findCorruption(whole); !corrupt {
			torn++
		}
	}
	if torn > 20 { // one header in 128 is possible
		t.Errorf("garbage counts as a torn record in %d of 1000 cases", torn)
	}
}
