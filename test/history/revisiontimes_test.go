// SPDX-License-Identifier: Apache-2.0

package history

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// TestRevisionTimes_MatchAllObservations compares the responses with a search of
// all observations, which come almost in order.
func TestRevisionTimes_MatchAllObservations(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var times revisionTimes
	var all []observation
	for n := range 300 {
		o := observation{at: time.Duration(n/3 + rng.IntN(5)), revision: int64(n/2 + rng.IntN(10))}
		times.add(o)
		all = append(all, o)
	}
	for at := range time.Duration(120) {
		want := int64(0)
		for _, o := range all {
			if o.at < at {
				want = max(want, o.revision)
			}
		}
		if have := times.newestBefore(at); have != want {
			t.Errorf("newest revision before %d is %d, want %d", at, have, want)
		}
	}
	for revision := range int64(200) {
		want := time.Duration(math.MaxInt64)
		for _, o := range all {
			if o.revision >= revision {
				want = min(want, o.at)
			}
		}
		if have := times.firstSeen(revision); have != want {
			t.Errorf("revision %d was first seen at %d, want %d", revision, have, want)
		}
	}
}
