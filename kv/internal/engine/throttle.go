// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// Throttle slows writers down to the rate at which Pebble compacts.
//
// Pebble's own limit lets writers run at full speed until twelve L0 sublevels
// exist, and then blocks them until a compaction has finished: ten seconds with
// large values. So that limit is set out of reach, and each commit waits in
// proportion to its size and to the number of sublevels. The number of
// sublevels settles where both rates are equal.
type Throttle struct {
	Sublevels atomic.Int64 // L0 sublevels; a read searches each one
}

const (
	// FreeSublevels is the number of sublevels up to which writers do not
	// wait.
	FreeSublevels = 12
	// SublevelDelay is the delay for each sublevel above that and each MiB
	// written.
	SublevelDelay = 3 * time.Millisecond
	// maxThrottleDelay limits the delay of one commit.
	maxThrottleDelay = time.Second
)

// update is called after files were added or removed.
func (t *Throttle) update(db *pebble.DB) { t.Sublevels.Store(int64(db.Metrics().Levels[0].Sublevels)) }

// Delay returns how long a writer has to wait after a commit of this size.
func (t *Throttle) Delay(bytes int) time.Duration {
	over := max(t.Sublevels.Load()-FreeSublevels, 0)
	return min(time.Duration(over)*SublevelDelay*time.Duration(bytes>>10)/1024, maxThrottleDelay)
}
