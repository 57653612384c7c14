// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"testing"
	"time"
)

func TestThrottle_DelayIsProportional(t *testing.T) {
	for _, c := range []struct {
		depth int64
		bytes int
		want  time.Duration
	}{
		{0, 1 << 30, 0},
		{FreeSublevels, 1 << 30, 0},
		{FreeSublevels + 1, 1 << 20, SublevelDelay},
		{FreeSublevels + 1, 1 << 19, SublevelDelay / 2},
		{FreeSublevels + 10, 2 << 20, 20 * SublevelDelay},
		{FreeSublevels + 900, 1 << 30, maxThrottleDelay},
	} {
		var e Throttle
		e.Sublevels.Store(c.depth)
		if got := e.Delay(c.bytes); got != c.want {
			t.Errorf("%d bytes over %d files: %v, want %v", c.bytes, c.depth, got, c.want)
		}
	}
}
