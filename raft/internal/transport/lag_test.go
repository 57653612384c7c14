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
		term     uint64                     // of the accepted entries; the leader's is 2
		accepted func(commit uint64) uint64 // each quarter of the timeout, in which 10 entries are committed
		want     bool
	}{
		"it has all":                   {2, func(commit uint64) uint64 { return commit }, false},
		"it always trails by a reply":  {2, func(commit uint64) uint64 { return commit - 10 }, false},
		"it trails by two timeouts":    {2, func(commit uint64) uint64 { return commit - 80 }, true},
		"it has none of this leader's": {1, func(commit uint64) uint64 { return commit }, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var l lag
			for commit := uint64(100); commit < 400; commit += 10 {
				l.accept(&hraft.AppendEntriesRequest{Term: 2, PrevLogEntry: c.accepted(commit), PrevLogTerm: c.term}, 0, commit)
				time.Sleep(timeout / 4)
				if got := l.lags(commit+10, timeout); got != c.want && commit > 110 {
					t.Fatalf("%s: lags at entry %d: %t", name, commit, got)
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
			if l.measure(0, time.Minute); l.losing {
				t.Errorf("%s: losing before the first period is over", name)
			}
			time.Sleep(time.Minute)
			l.received, l.checkpoint = c.entries, l.checkpoint+c.checkpoint
			if l.measure(c.written, time.Minute); l.losing != c.want {
				t.Errorf("%s: losing is %t", name, l.losing)
			}
		})
	}
}
