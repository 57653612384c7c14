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
	s := a.Scan(ctx, a.user("alice"), func() int64 { return *revision })
	t.Cleanup(func() {
		s.Close()
		if a.Stats().Responses != 0 {
			t.Errorf("after Close: %+v", a.Stats())
		}
	})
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
		err := s.Send(100, func() error {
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

func TestScan_StalledClientReservesOnlyItsUnsentResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bytes = 256 << 10
		for _, last := range []bool{false, true} {
			a, s := runningScan(t.Context(), t, new(int64))
			stall := func() error {
				time.Sleep(2 * largeReadTimeout)
				if held := a.Stats().Responses; held != 1<<20 {
					t.Errorf("the stalled scan reserves %d bytes", held)
				}
				return nil
			}
			if last {
				if err := s.SendLast(bytes, stall); err != nil {
					t.Errorf("the last response: %v", err)
				}
			} else if err := s.Send(bytes, stall, func() {}); !errors.Is(err, errScanStalled) {
				t.Errorf("got %v", err)
			}
		}
	})
}

func TestScan_TakesTurnsWithRangeStreamsOnASmallMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New(LimitsFor(256<<20, 2), 1<<20, nil, slog.New(slog.DiscardHandler))
		caller := func() *Caller { return a.user("alice") }
		for range 2 {
			s := a.Scan(t.Context(), caller(), func() int64 { return 0 })
			defer s.Close()
			if err := errors.Join(s.NextTurn(), s.Send(100, func() error { return nil }, func() {})); err != nil {
				t.Fatal(err)
			}
		}
		if err := a.Scan(t.Context(), caller(), func() int64 { return 0 }).NextTurn(); !errors.Is(err, errReadTimeout) {
			t.Errorf("a scan beyond the quota: %v", err)
		}
		read, err := a.ReadChunks(t.Context(), caller())
		if err != nil {
			t.Fatal(err)
		}
		defer read.Close()
		if err := read.BeforeNext(1 << 20); err != nil {
			t.Errorf("between the turns of two scans: %v", err)
		}
	})
}
