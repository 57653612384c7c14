// SPDX-License-Identifier: Apache-2.0

// Package backoff spaces the attempts of a retry loop exponentially, and the rounds of
// a periodic task evenly. It adds no jitter.
package backoff

import (
	"context"
	"iter"
	"time"
)

// Delay starts at Min and doubles up to Max. Max may be changed between calls. A
// Delay is not safe for concurrent use.
type Delay struct {
	Min, Max time.Duration

	last time.Duration
}

// Next returns the delay before the next attempt: at least Min, even if Max is
// less.
func (d *Delay) Next() time.Duration {
	d.last = max(d.Min, min(2*d.last, d.Max))
	return d.last
}

// Wait sleeps for the next delay. It returns ctx's error if ctx is done first.
func (d *Delay) Wait(ctx context.Context) error { return Sleep(ctx, d.Next()) }

// Reset makes the next delay Min again.
func (d *Delay) Reset() { d.last = 0 }

// Sleep waits for a duration. It returns ctx's error if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Ticks yields at every interval, like a time.Ticker, until ctx is done.
func Ticks(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case now := <-tick.C:
				if !yield(now) {
					return
				}
			}
		}
	}
}
