// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"
)

// Rounds differ more than the two runs of a pair.
func TestStalledWatcher_RatioIsTheMedianOfRounds(t *testing.T) {
	round := func(without, with, otherCPU float64) pair {
		return pair{writeRun{rate: without}, writeRun{rate: with, otherCPU: otherCPU}}
	}
	got := summarizePairs("x", 5, []pair{round(100, 95, 0), round(1000, 960, 0.01), round(10, 9.4, 0.02), round(1000, 1, 0.5)})
	if got.Ratio != 0.95 || got.Without != 100 || got.With != 95 || got.OtherCPU != 0.01 {
		t.Errorf("got %+v", got)
	}
}
