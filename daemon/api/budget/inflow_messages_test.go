// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// Releasing more would hide a backlog, and releasing less would use up the quota.
func TestMessages_ReleasesWhatHasArrived(t *testing.T) {
	type message struct{ size, sent int }
	for seed := range uint64(200) {
		random, compresses := rand.New(rand.NewPCG(seed, 0)), seed%2 == 1
		var scanner Messages
		var backlog []message
		var counted, held, mostHeld int
		for step := 0; step < 300 || len(backlog) > 0; step++ {
			if step < 300 && (len(backlog) == 0 || random.IntN(2) == 0) {
				length := random.IntN(100)
				encoded, size := grpcMessage(length, length), length
				if compresses && random.IntN(2) == 0 {
					encoded[0], size = 1, random.IntN(1000)
				}
				for piece := range slices.Chunk(encoded, 1+random.IntN(20)) {
					scanner.Scan(piece)
				}
				backlog = append(backlog, message{size, len(encoded)})
				counted, held = counted+len(encoded), held+len(encoded)
			} else {
				counted, held = counted-int(scanner.Take(backlog[0].size)), held-backlog[0].sent
				backlog = backlog[1:]
			}
			mostHeld = max(mostHeld, held)
			if exact := !compresses || held == 0; counted < held || counted > 2*mostHeld || exact && counted != held {
				t.Fatalf("seed %d, step %d: %d bytes are counted, and %d held", seed, step, counted, held)
			}
		}
	}
}
