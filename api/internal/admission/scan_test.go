// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

// runningScan returns a scan that has the only slot.
func runningScan(ctx context.Context, t *testing.T, revision *int64) (*Controller, *Scan) {
	t.Helper()
	a := New(LimitsFor(1<<30, 2), 1<<20, nil, slog.New(slog.DiscardHandler))
	s := a.Scan(ctx, &Caller{usage: a.newUsage(&a.socket, 1)}, func() int64 { return *revision })
	t.Cleanup(s.Close)
	if err := s.NextTurn(); err != nil || a.Stats().FreeSlots != 0 {
		t.Fatalf("%v, %+v", err, a.Stats())
	}
	return a, s
}

func TestScan_IsThrottledOnlyBesideWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var revision int64
		ctx, cancel := context.WithCancel(t.Context())
		_, s := runningScan(ctx, t, &revision)
		for i, step := range []struct {
			writes      int64
			work, delay time.Duration
		}{{0, scanBurst, 0}, {1, scanBurst, scanDelay}, {0, 1, 0}, {0, scanBurst, scanDelay}, {0, scanQuiet, 0}, {0, scanTurn, 0}} {
			revision += step.writes
			time.Sleep(step.work)
			start := time.Now()
			if over, err := s.Step(); err != nil || time.Since(start) != step.delay || over != (step.work == scanTurn) {
				t.Errorf("step %d: %v, %v after %v", i, over, err, time.Since(start))
			}
		}
		cancel()
		time.Sleep(scanBurst)
		if _, err := s.Step(); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
	})
}

func TestScan_StalledClientLosesItsSlotAndItsView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, s := runningScan(t.Context(), t, new(int64))
		released := make(chan struct{})
		err := s.Send(func() error {
			if a.Stats().FreeSlots != 1 {
				t.Error("it holds the slot while it sends")
			}
			<-released
			return nil
		}, func() { close(released) })
		if !errors.Is(err, errScanStalled) {
			t.Errorf("got %v", err)
		}
	})
}
