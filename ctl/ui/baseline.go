// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"sync"
	"time"
)

// The interval of a rate. Several tabs together ask more often, and a hidden one never.
const shortestInterval, longestInterval = time.Second, 30 * time.Second

// baseline keeps the samples from which rates are computed.
type baseline[S any] struct {
	mu           sync.Mutex
	older, newer struct {
		sample S
		at     time.Time
	}
}

// advance returns the sample to subtract from the current one. If none is recent, it returns
// the current one and false.
func (b *baseline[S]) advance(current S) (S, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.newer.at) >= shortestInterval {
		b.older = b.newer
		b.newer.sample, b.newer.at = current, time.Now()
	}
	if time.Since(b.older.at) > longestInterval {
		return current, false
	}
	return b.older.sample, true
}
