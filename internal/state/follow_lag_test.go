// SPDX-License-Identifier: Apache-2.0

package state

import (
	"testing"
	"time"
)

func TestFollowLag_IsKnownFromTheFirstReportUntilTheTakeOver(t *testing.T) {
	m, at := newFollower(t), time.UnixMilli(1_800_000_000_000)
	check := func(when string, clock, want time.Duration, wantKnown bool) {
		t.Helper()
		if lag, known := m.FollowLag(at.Add(clock)); lag != want || known != wantKnown {
			t.Errorf("%s: %v, %t, want %v, %t", when, lag, known, want, wantKnown)
		}
	}
	mustFollow(t, m, CaughtUpCommand(8, at))
	check("with a report for another source", 0, 0, false)
	mustFollow(t, m, CaughtUpCommand(42, at))
	check("a minute after a report", time.Minute, time.Minute, true)
	check("with the clock set back", -time.Hour, time.Hour, true)
	mustFollow(t, m, TakeOverCommand())
	check("after the take-over", time.Minute, 0, false)
}

func TestLoading_LastsUntilTheFirstReportOrTheTakeOver(t *testing.T) {
	if newMachine(t).Loading() {
		t.Error("a cluster without a source is loading")
	}
	at := time.UnixMilli(1_800_000_000_000)
	for name, last := range map[string][]byte{"a report": CaughtUpCommand(42, at), "the take-over": TakeOverCommand()} {
		m := newFollower(t)
		check := func(when string, want bool) {
			t.Helper()
			applied := m.Loading()
			if err := m.reload(); err != nil { // as after a restart or a checkpoint
				t.Fatal(err)
			}
			if applied != want || m.Loading() != want {
				t.Errorf("%s %s: Loading is %t, and %t after a reload, want %t", when, name, applied, m.Loading(), want)
			}
		}
		mustFollow(t, m, CaughtUpCommand(8, at))
		check("before", true)
		mustFollow(t, m, last)
		check("after", false)
	}
}
