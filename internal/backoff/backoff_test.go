// SPDX-License-Identifier: Apache-2.0

package backoff

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestDelay_DoublesUpToMaxUntilReset(t *testing.T) {
	d := Delay{Min: 2, Max: 9}
	got := []time.Duration{d.Next(), d.Next(), d.Next(), d.Next(), d.Next()}
	d.Reset()
	got = append(got, d.Next())
	d.Max = 1
	got = append(got, d.Next())
	if want := []time.Duration{2, 4, 8, 9, 9, 2, 2}; !slices.Equal(got, want) {
		t.Errorf("delays are %d, want %d", got, want)
	}
}

func TestDelay_WaitStopsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		d := Delay{Min: time.Second, Max: time.Minute}
		if err := d.Wait(ctx); err != nil {
			t.Errorf("the first wait: %v", err)
		}
		if err := d.Wait(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a wait past the deadline: %v", err)
		}
	})
}
