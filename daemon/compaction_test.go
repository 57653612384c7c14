// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/kv"
)

// testCompactor runs a compactor whose revision rises by one a second, and
// records the compactions.
type testCompactor struct {
	*compactor
	start   time.Time
	follows atomic.Bool
	refusal error
	done    []string // "revision at time"
}

func newTestCompactor(h *compactor) *testCompactor {
	r := &testCompactor{compactor: h, start: time.Now()}
	h.log = slog.New(slog.DiscardHandler)
	h.revision = func() int64 { return 1 + int64(time.Since(r.start)/time.Second) }
	h.aged = func(age time.Duration) int64 { return max(h.revision()-int64(age/time.Second), 0) }
	h.mark = func(context.Context) {}
	h.leading = func() bool { return !r.follows.Load() }
	h.compact = func(_ context.Context, revision int64) error {
		r.done = append(r.done, fmt.Sprintf("%d at %v", revision, time.Since(r.start)))
		return r.refusal
	}
	return r
}

// run runs the compactor for these durations and records its compactions.
func (c *testCompactor) run(t *testing.T, spans ...time.Duration) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	for i, span := range spans {
		if i > 0 {
			c.follows.Store(!c.follows.Load())
		}
		time.Sleep(span) // in synctest's time
		synctest.Wait()
	}
	stop()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// The rules are those of etcd's v3compactor.
func TestCompactor_Periodic(t *testing.T) {
	for name, c := range map[string]struct {
		span, during time.Duration
		want         []string
	}{
		"a short retention": {10 * time.Minute, 31 * time.Minute, []string{"1 at 10m0s", "601 at 20m0s", "1201 at 30m0s"}},
		"an hour":           {time.Hour, 2*time.Hour + time.Minute, []string{"1 at 1h0m0s", "3601 at 2h0m0s"}},
		"a day": {24 * time.Hour, 26*time.Hour + time.Minute, []string{
			"1 at 24h0m0s", "3601 at 25h0m0s", "7201 at 26h0m0s"}},
		"before the first compaction": {24 * time.Hour, 23 * time.Hour, nil},
		"no retention":                {0, 1000 * time.Hour, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestCompactor(&compactor{retention: c.span})
				r.run(t, c.during)
				if !slices.Equal(r.done, c.want) {
					t.Errorf("compacted %q, want %q", r.done, c.want)
				}
			})
		})
	}
}

func TestCompactor_ByRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCompactor(&compactor{revisions: 500})
		r.run(t, 16*time.Minute)
		if want := []string{"101 at 10m0s", "401 at 15m0s"}; !slices.Equal(r.done, want) {
			t.Errorf("compacted %q, want %q", r.done, want)
		}
	})
}

// A new leader compacts without a delay.
func TestCompactor_CompactsOnlyAsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCompactor(&compactor{retention: time.Hour})
		r.follows.Store(true)
		r.run(t, 90*time.Minute+time.Second, 7*time.Minute, 2*time.Hour)
		if want := []string{"2161 at 1h36m0s"}; !slices.Equal(r.done, want) {
			t.Errorf("compacted %q, want %q", r.done, want)
		}
	})
}

func TestCompactor_RetriesAfterAFailure(t *testing.T) {
	for refusal, want := range map[error]int{errors.New("no quorum"): 6, kv.ErrCompacted: 1} {
		synctest.Test(t, func(t *testing.T) {
			r := newTestCompactor(&compactor{retention: time.Hour})
			r.refusal = refusal
			r.run(t, 91*time.Minute)
			if len(r.done) != want {
				t.Errorf("%v: compacted %q", refusal, r.done)
			}
		})
	}
}

// A restart and a reload both start a new compactor.
func TestCompactor_DoesNotBeginANewRetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCompactor(&compactor{retention: 24 * time.Hour})
		r.run(t, 20*time.Hour)
		r.run(t, 4*time.Hour)
		r.retention = 12 * time.Hour
		r.run(t, time.Minute)
		if want := []string{"1 at 24h0m0s", "43201 at 24h0m0s"}; !slices.Equal(r.done, want) {
			t.Errorf("compacted %q, want %q", r.done, want)
		}
	})
}

func TestCompactor_TakesTheSettings(t *testing.T) {
	c := settings.Default()
	c.CompactionRetention = "2h"
	if got := newCompactor(cluster.View{}, nil, &c, nil); got.retention != 2*time.Hour || got.revisions != 0 {
		t.Errorf("periodic: %v, %d revisions", got.retention, got.revisions)
	}
	c.CompactionMode, c.CompactionRetention = settings.CompactByRevision, "7"
	if got := newCompactor(cluster.View{}, nil, &c, nil); got.retention != 0 || got.revisions != 7 {
		t.Errorf("by revision: %v, %d revisions", got.retention, got.revisions)
	}
}
