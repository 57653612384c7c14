// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// throttle slows writers down to the rate at which Pebble compacts.
//
// Pebble's own limit lets writers run at full speed until twelve L0 sublevels
// exist, and then blocks them until a compaction has finished: ten seconds with
// large values. So that limit is set out of reach, and each commit waits in
// proportion to its size and to the number of sublevels. The number of
// sublevels settles where both rates are equal.
type throttle struct {
	sublevels atomic.Int64 // L0 sublevels; a read searches each one
}

const (
	// throttleSublevels is the number of sublevels up to which writers do not
	// wait.
	throttleSublevels = 12
	// throttleDelay is the delay for each sublevel above that and each MiB
	// written.
	throttleDelay = 3 * time.Millisecond
	// maxThrottleDelay limits the delay of one commit.
	maxThrottleDelay = time.Second
)

// update is called after files were added or removed.
func (t *throttle) update(db *pebble.DB) { t.sublevels.Store(int64(db.Metrics().Levels[0].Sublevels)) }

func (t *throttle) delay(bytes int) time.Duration {
	over := max(t.sublevels.Load()-throttleSublevels, 0)
	return min(time.Duration(over)*throttleDelay*time.Duration(bytes>>10)/1024, maxThrottleDelay)
}

func (t *throttle) wait(bytes int, m *metrics) {
	if delay := t.delay(bytes); delay > 0 {
		time.Sleep(delay)
		m.throttled.Add(delay.Seconds())
		m.rested.Add(delay.Seconds())
	}
}
