// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/cleatd/cleat/kv/internal/engine"
)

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
		if n := s.db.Throttle.Sublevels.Load(); n != 1 {
			return fmt.Errorf("%d files are counted, want 1", n)
		}
		return nil
	})
	s.db.Throttle.Sublevels.Store(engine.FreeSublevels + 5)
	began := time.Now()
	put(t, s, 3, "foo", strings.Repeat("v", 1<<20))
	got := throttledSeconds(t, s)
	if want := (5 * engine.SublevelDelay).Seconds(); got < want || time.Since(began).Seconds() < want {
		t.Errorf("throttled for %v s, want at least %v", got, want)
	}
	if limit := s.db.Options.L0StopWritesThreshold; limit < 10*engine.FreeSublevels {
		t.Errorf("Pebble stops writes at %d files, before the throttle has an effect", limit)
	}
}

func throttledSeconds(t *testing.T, s *Store) float64 {
	t.Helper()
	var m dto.Metric
	if err := s.metrics.throttled.Write(&m); err != nil {
		t.Fatal(err)
	}
	return m.GetCounter().GetValue()
}
