// SPDX-License-Identifier: Apache-2.0

package api

import "testing"

// A collection takes a time in proportion to the connections that are open.
func TestHandshakeGarbage_CostGrowsWithTheConnections(t *testing.T) {
	var g handshakeGarbage
	for _, conns := range []int{100_000, 10_000} { // the first have gone when the next come
		scanned, last := 0, 0
		for open := range conns {
			if g.due(open) {
				scanned, last = scanned+open, open
			}
		}
		if scanned > 17*conns || last < conns*9/10 {
			t.Errorf("%d connections: %d were scanned, the last time %d", conns, scanned, last)
		}
	}
}

func TestHandshakeGarbage_IsNotCollectedWhileClientsComeAndGo(t *testing.T) {
	var g handshakeGarbage
	g.due(5000)
	for i := range 100_000 {
		if g.due(4900 + i%200) {
			t.Fatalf("a collection is due after %d handshakes", i)
		}
	}
}
