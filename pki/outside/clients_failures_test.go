// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

var errAlert = errors.New("remote error: tls: bad certificate")

// fail makes a handshake fail after each pause, from a new port.
// It must run in a synctest bubble, where the pauses take no real time.
func fail(m *ClientMonitor, reason, host string, err error, pauses ...time.Duration) {
	for i, pause := range pauses {
		time.Sleep(pause)
		m.Refused(reason, fmt.Sprintf("%s:%d", host, 4000+i), err)
	}
}

func TestFailures_AreReportedOnlyIfTheyRepeat(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		reason   string
		pauses   []time.Duration
		reported bool
	}{
		"one command with its retries": {"client_refused", []time.Duration{0, s, 2 * s, 2 * s}, false},
		"one attempt every hour":       {"client_refused", []time.Duration{0, time.Hour, time.Hour, time.Hour}, false},
		"TCP health checks":            {"closed", make([]time.Duration, 100), false},
		"idle connections":             {"timeout", make([]time.Duration, 100), false},
		"a client that backs off":      {"client_refused", []time.Duration{0, 4 * s, 7 * s}, true},
		"a client that does not":       {"client_refused", make([]time.Duration, manyFailures), true},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, _ := monitorOf(nil)
			fail(m, c.reason, "10.0.0.7", errAlert, c.pauses...)
			got, hosts := report(m), gauges(t, m, "cleat_tls_failing_clients")[""]
			if (got != "") != c.reported || (hosts == 1) != c.reported || c.reported && !(strings.Contains(got, "from 10.0.0.7 ") && strings.Contains(got, "ca.crt")) {
				t.Errorf("%s: got %q and %v hosts", name, got, hosts)
			}
		})
	}
}

func TestFailures_LastThroughTheBackoffAndThenClear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := monitorOf(nil)
		fail(m, "expired", "10.0.0.7", io.EOF, 0, 4*time.Second, 7*time.Second)
		for pause := 11 * time.Second; pause < 3*time.Minute; pause = pause * 8 / 5 {
			time.Sleep(pause)
			if report(m) == "" {
				t.Errorf("the report clears in a pause of %s", pause)
			}
			fail(m, "expired", "10.0.0.7", io.EOF, 0)
		}
		time.Sleep(maxQuiet + time.Second)
		fail(m, "expired", "10.0.0.7", io.EOF, 0)
		if got := report(m); got != "" {
			t.Errorf("a stray attempt after the fix: %q", got)
		}
	})
}

func TestFailures_AreBoundedAndSurviveAScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := monitorOf(nil)
		burst, long := make([]time.Duration, manyFailures), errors.New(strings.Repeat("\x1b\n", 5000))
		for i := range 100 {
			fail(m, "unknown_authority", fmt.Sprint("10.0.0.", i), long, burst...)
		}
		for i := range 10 * maxSources {
			fail(m, "plaintext", fmt.Sprintf("[fd00::%x]", i), io.EOF, 0)
		}
		got := report(m)
		if len(got) > 1500 || strings.Count(got, "\n") != 1 || strings.Contains(got, "\x1b") || !strings.Contains(got, "and 95 more") {
			t.Errorf("got %q", got)
		}
		if n := len(m.failures.streaks); n > maxSources {
			t.Errorf("%d sources are kept", n)
		}
	})
}
