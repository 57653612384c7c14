// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
)

// logBuffer collects log lines.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logBuffer) count(part string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), part)
}

// hraft repeats its warnings for as long as a member is unreachable.
func TestHclog_LogsAnUnreachableMemberOnce(t *testing.T) {
	log := new(logBuffer)
	c := newCluster(t)
	c.with = func(o *Config) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) }
	c.startVoters()
	wantLogged := func(part string) {
		t.Helper()
		eventually(t, func() error {
			if log.count(part) == 0 {
				return errors.New("not logged: " + part)
			}
			return nil
		})
	}
	c.isolate(3, []uint64{1, 2}, true)
	wantLogged("member does not respond")
	for range 60 {
		c.members[1].write(t, "x")
	}
	c.isolate(3, []uint64{1, 2}, false)
	wantLogged("member responds again")
	if n := log.count("member does not respond"); n != 1 {
		t.Errorf("logged %d times", n)
	}
	// hraft logs an error for each message that was lost when the link was cut,
	// and on a busy machine there may be several leaders.
	if n, most := log.count("level=ERROR"), 5*log.count(`msg="leader changed"`); n > most {
		t.Errorf("%d errors, want no more than %d:\n%s", n, most, log.text.String())
	}
}
