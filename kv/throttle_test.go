// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
)

func TestThrottle_DelayIsProportional(t *testing.T) {
	for _, c := range []struct {
		depth int64
		bytes int
		want  time.Duration
	}{
		{0, 1 << 30, 0},
		{throttleSublevels, 1 << 30, 0},
		{throttleSublevels + 1, 1 << 20, throttleDelay},
		{throttleSublevels + 1, 1 << 19, throttleDelay / 2},
		{throttleSublevels + 10, 2 << 20, 20 * throttleDelay},
		{throttleSublevels + 900, 1 << 30, maxThrottleDelay},
	} {
		var e throttle
		e.sublevels.Store(c.depth)
		if got := e.delay(c.bytes); got != c.want {
			t.Errorf("%d bytes over %d files: %v, want %v", c.bytes, c.depth, got, c.want)
		}
	}
}

// Pebble's own limit would block all writers until a whole compaction has
// finished.
func TestThrottle_SlowsWritersWhileCompactionsAreBehind(t *testing.T) {
	s := newStore(t)
	for i := uint64(1); i <= 2; i++ {
		put(t, s, i, "foo", strings.Repeat("v", 1<<20))
		if got := throttledSeconds(t, s); got != 0 {
			t.Fatalf("throttled for %v s with nothing to compact", got)
		}
	}
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	eventually(t, func() error { // a single file is not compacted
		if n := s.throttle.sublevels.Load(); n != 1 {
			return fmt.Errorf("%d files are counted, want 1", n)
		}
		return nil
	})
	s.throttle.sublevels.Store(throttleSublevels + 5)
	began := time.Now()
	put(t, s, 3, "foo", strings.Repeat("v", 1<<20))
	got := throttledSeconds(t, s)
	if want := (5 * throttleDelay).Seconds(); got < want || time.Since(began).Seconds() < want {
		t.Errorf("throttled for %v s, want at least %v", got, want)
	}
	if limit := s.options.L0StopWritesThreshold; limit < 10*throttleSublevels {
		t.Errorf("Pebble stops writes at %d files, before the throttle has an effect", limit)
	}
}

func throttledSeconds(t *testing.T, s *Store) float64 {
	t.Helper()
	var m dto.Metric
	if err := s.metrics.throttled.Write(&m); err != nil {
		t.Fatal(err)
	}
	var old dto.Metric
	if err := s.metrics.rested.Write(&old); err != nil || old.GetCounter().GetValue() != m.GetCounter().GetValue() {
		t.Errorf("the deprecated metric has %v, want %v: %v", old.GetCounter(), m.GetCounter(), err)
	}
	return m.GetCounter().GetValue()
}
