// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/test/support/unraced"
)

const (
	day  = 24 * time.Hour
	year = 365 * day
)

// runClock runs a cluster that writes and advances its clock each hour, while its time of
// day is off by an offset.
func runClock(t *testing.T, m *Machine, span, offset time.Duration) {
	t.Helper()
	for range span / time.Hour {
		time.Sleep(time.Hour) // in synctest's time
		mustFollow(t, m, PutCommand(Identity{Root: true}, &pb.PutRequest{Key: []byte("k")}))
		_ = m.AdvanceClock(time.Now().Add(offset), func(command []byte) error { mustFollow(t, m, command); return nil })
	}
}

// restartClock forgets what the machine has in memory, after a downtime.
func restartClock(m *Machine, downtime time.Duration) {
	time.Sleep(downtime) // in synctest's time
	m.clock.start()
	m.readClock()
}

func TestClock_ConfirmsNoWrongTimeOfDay(t *testing.T) {
	for name, offset := range map[string]time.Duration{"a year ahead": year, "decades behind": -25 * year} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newMachine(t)
				runClock(t, m, 14*day, 0)
				for range 6 {
					runClock(t, m, day, offset)
					restartClock(m, 0)
					if got := m.ConfirmedTime(time.Now().Add(offset)); got.After(time.Now()) {
						t.Fatalf("confirmed %v at %v", got, time.Now())
					}
				}
				if got := m.ConfirmedTime(time.Now()); !got.Equal(time.Now()) {
					t.Errorf("confirmed %v after the correction at %v", got, time.Now())
				}
			})
		})
	}
}

func TestClock_FollowsACorrectionAndDowntime(t *testing.T) {
	unraced.Skip(t, "one goroutine applies months of commands")
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t)
		runClock(t, m, 20*day, -25*year)
		runClock(t, m, 8*day, 0)
		if got := m.ConfirmedTime(time.Now()); !got.Equal(time.Now()) {
			t.Errorf("confirmed %v at %v", got, time.Now())
		}
		for range 100 {
			runClock(t, m, 8*time.Hour, 0)
			restartClock(m, 16*time.Hour)
		}
		if lag := time.Since(m.ConfirmedTime(time.Now())); lag < 0 || lag > 16*day { // a week of uptime has 14 days of downtime
			t.Errorf("the confirmed time lags by %v", lag)
		}
	})
}

func TestClock_AgesRevisionsByUptime(t *testing.T) {
	unraced.Skip(t, "one goroutine applies months of commands")
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t)
		for i := range 200 {
			runClock(t, m, 8*time.Hour, time.Duration(i%3-1)*year)
			restartClock(m, 16*time.Hour)
		}
		for _, hours := range []int64{1, 12, 24, 240, 1200} {
			if age := m.Store().Revision() - m.RevisionAged(time.Duration(hours)*time.Hour); age < hours || age > hours+hours/markDensity {
				t.Errorf("got a revision that is %d hours old, want %d", age, hours)
			}
		}
		if n := len(m.readClock().Marks); n > 200 {
			t.Errorf("%d marks", n)
		}
	})
}

func TestClock_CountsNoTimeTwice(t *testing.T) {
	m := newMachine(t)
	err := m.AdvanceClock(time.Now(), func(slow []byte) error {
		_ = m.AdvanceClock(time.Now(), func(fast []byte) error { mustFollow(t, m, fast); return nil })
		_, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, slow)[0])
		return err
	})
	if !errors.Is(err, ErrConflict) {
		t.Errorf("the update of a former leader: %v", err)
	}
}
