// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/backoff"
)

// A member fails its probes when it has been stuck for hangChecks checks: a minute, as
// with the watchdog of the packaged unit.
const (
	hangCheckInterval = 5 * time.Second
	hangChecks        = 12
)

// liveness is the watchdog's verdict for those who probe the member instead.
type liveness struct {
	stuckChecks atomic.Int64 // in a row
}

func (l *liveness) run(ctx context.Context, progress func() cluster.Progress) error {
	var last cluster.Progress
	for range backoff.Ticks(ctx, hangCheckInterval) {
		if now := progress(); now.Stuck(last) {
			l.stuckChecks.Add(1)
		} else {
			l.stuckChecks.Store(0)
			last = now
		}
	}
	return nil
}

func (l *liveness) hangs() bool { return l.stuckChecks.Load() >= hangChecks }
