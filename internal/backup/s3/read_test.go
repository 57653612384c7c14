// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestWatchdog_WaitsWhileThereIsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, w := newWatchdog(t.Context(), false)
		defer w.stop()
		for range 3 {
			w.progress(smallTransfer)
			time.Sleep(stallTimeout - time.Second)
		}
		if ctx.Err() != nil {
			t.Errorf("it is canceled in spite of progress: %v", context.Cause(ctx))
		}
	})
}

func TestWatchdog_CountsOnlyTheServersTime(t *testing.T) {
	for size, timeout := range map[int]time.Duration{1: smallStallTimeout, smallTransfer: stallTimeout} {
		synctest.Test(t, func(t *testing.T) {
			ctx, w := newWatchdog(t.Context(), false)
			defer w.stop()
			_, _ = w.exempt(func([]byte) (int, error) { time.Sleep(time.Hour); return size, nil })(nil) // never fails
			began := time.Now()
			<-ctx.Done()
			if why := context.Cause(ctx); time.Since(began) != timeout || !errors.Is(why, errStalled) {
				t.Errorf("after %d bytes and %v: %v", size, time.Since(began), why)
			}
		})
	}
}

func TestWatchdog_IsPatientWithASmallSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, w := newWatchdog(t.Context(), true)
		defer w.stop()
		w.progress(1)
		time.Sleep(stallTimeout - time.Second)
		if ctx.Err() != nil {
			t.Error(context.Cause(ctx))
		}
	})
}
