// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"testing"
	"testing/synctest"
	"time"

	hraft "github.com/hashicorp/raft"
)

func TestLag_IsTheAgeOfTheOldestMissingEntry(t *testing.T) {
	const timeout = time.Second
	for name, c := range map[string]struct {
		accepted func(last uint64) uint64 // each quarter of the timeout, in which 10 entries are written
		want     bool
	}{
		"it has all":                  {func(last uint64) uint64 { return last }, false},
		"it always trails by a reply": {func(last uint64) uint64 { return last - 10 }, false},
		"it trails by two timeouts":   {func(last uint64) uint64 { return last - 80 }, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var l lag
			for last := uint64(100); last < 400; last += 10 {
				l.accept(&hraft.AppendEntriesRequest{Term: 2, PrevLogEntry: c.accepted(last)}, 0, last)
				time.Sleep(timeout / 4)
				if got := l.lags(last+10, timeout); got != c.want && last > 110 {
					t.Fatalf("%s: lags at entry %d: %t", name, last, got)
				}
			}
		})
	}
}

func TestLag_IsLosingUnlessMoreArrivesThanIsWritten(t *testing.T) {
	for name, c := range map[string]struct {
		written, entries, checkpoint int64 // bytes in one period
		want                         bool
	}{
		"nothing arrives":           {0, 0, 0, true},
		"the writes are faster":     {20, 10, 0, true},
		"the entries are faster":    {10, 20, 0, false},
		"a checkpoint is faster":    {10, 0, 20, false},
		"a checkpoint starts again": {0, 0, -20, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := lag{checkpoint: 100}
			l.measure(0, time.Minute)
			if l.losing {
				t.Errorf("%s: losing before the first period is over", name)
			}
			time.Sleep(time.Minute)
			l.received, l.checkpoint = c.entries, l.checkpoint+c.checkpoint
			l.measure(c.written, time.Minute)
			if l.losing != c.want {
				t.Errorf("%s: losing is %t", name, l.losing)
			}
		})
	}
}
