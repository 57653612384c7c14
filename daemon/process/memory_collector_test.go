// SPDX-License-Identifier: Apache-2.0

package process

import (
	"slices"
	"testing"
)

func TestGCPercent_DoublesOnlyWhatIsScanned(t *testing.T) {
	for name, c := range map[string]struct {
		live, scanned, allocated uint64
		want                     int
	}{
		"before the first collection": {0, 0, 0, 100},
		"a small heap":                {minHeadroom, 1 << 20, 0, 100},
		"mostly caches":               {1 << 30, 10 << 20, 0, minPercent},
		"half caches":                 {1 << 30, 512 << 20, 0, 50},
		"large requests":              {1 << 30, 10 << 20, collectionsPerInterval << 29, 50},
		"many goroutine stacks":       {1 << 30, 2 << 30, 0, 100},
	} {
		if got := gcPercent(c.live, c.scanned, c.allocated); got != c.want {
			t.Errorf("%s: %d %%, want %d", name, got, c.want)
		}
	}
}

func TestBurst_IsOverOnceAfterAQuietTime(t *testing.T) {
	quiet := slices.Repeat([]uint64{quietBytes / 100}, 3*quietIntervals)
	for name, c := range map[string]struct {
		intervals []uint64
		want      int
	}{
		"an idle process": {quiet, 0},
		"a steady load":   {slices.Repeat([]uint64{quietBytes}, 1000), 0},
		"a short pause":   {slices.Concat([]uint64{burstBytes}, quiet[:quietIntervals-1], []uint64{quietBytes}), 0},
		"two bursts":      {slices.Concat([]uint64{burstBytes}, quiet, []uint64{burstBytes}, quiet), 2},
	} {
		var b burst
		allocated, got := uint64(0), 0
		for _, bytes := range c.intervals {
			allocated += bytes
			if b.isOver(allocated) {
				got++
			}
		}
		if got != c.want {
			t.Errorf("%s: %d bursts, want %d", name, got, c.want)
		}
	}
}
