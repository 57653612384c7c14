// SPDX-License-Identifier: Apache-2.0

package api

import "sync"

// handshakeGarbage decides when to collect garbage while thousands of clients connect. A
// handshake leaves six times as much garbage as its connection keeps, on the same pages,
// so the operating system cannot get them back. After a collection, the next connections
// fill the gaps.
type handshakeGarbage struct {
	mu     sync.Mutex
	fewest int // open connections since the last collection
}

// A collection is due when the connections have grown by minConnGrowth and by a sixteenth. So
// all collections together take a time in proportion to the connections.
const minConnGrowth = 500

// due is called after each handshake with the number of open connections.
func (g *handshakeGarbage) due(open int) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.fewest = min(g.fewest, open)
	if open-g.fewest < max(minConnGrowth, g.fewest/16) {
		return false
	}
	g.fewest = open
	return true
}
