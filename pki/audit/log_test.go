// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

var errLedger = errors.New("ledger: no leader")

// memoryLedger is a ledger in memory. While err is set its calls fail; with late,
// writes fail after they took effect.
type memoryLedger struct {
	mu      sync.Mutex
	entries map[string]Entry
	err     error
	late    bool
}

func (l *memoryLedger) Write(_ context.Context, entries []Entry) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil && !l.late {
		return l.err
	}
	if l.entries == nil {
		l.entries = map[string]Entry{}
	}
	for _, e := range entries {
		l.entries[e.Key] = e
	}
	return l.err
}

func (l *memoryLedger) Read(_ context.Context, prefix string) ([][]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil && !l.late {
		return nil, l.err
	}
	var values [][]byte
	for _, key := range slices.Sorted(maps.Keys(l.entries)) {
		if strings.HasPrefix(key, prefix) {
			values = append(values, l.entries[key].Value)
		}
	}
	return values, nil
}

func (l *memoryLedger) fail(err error, late bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err, l.late = err, late
}

func newLog(t testing.TB, l Ledger) *Log {
	return New(l, 1, slog.New(slog.NewTextHandler(t.Output(), nil)))
}

func events(t testing.TB, l *Log) []Event {
	t.Helper()
	found, err := l.Events(t.Context(), time.Time{})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

// start runs the log until the test ends.
func start(t *testing.T, l *Log) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = l.Run(ctx)
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
}

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestAuditLog_OverwritesTheOldestEventOfARing(t *testing.T) {
	ledger := new(memoryLedger)
	l := newLog(t, ledger)
	l.Record(t.Context(), Event{Kind: Issue, Message: "certificate created"})
	l.Record(t.Context(), Event{Kind: Rotate, Message: "root replaced"})
	size := int(Refuse.ring().size)
	for round := range 2 {
		for i := range size {
			l.Record(t.Context(), Event{Kind: Refuse, Message: "refused", Count: round*size + i})
		}
		events(t, l)
		if round == 0 {
			l = newLog(t, ledger) // a restart continues the rings
		}
	}
	l.Record(t.Context(), Event{Kind: Refuse, Message: "refused", Count: 2 * size})
	found := events(t, l)
	if len(found) != size+2 {
		t.Fatalf("%d events, want %d", len(found), size+2)
	}
	if found[0].Kind != Issue || found[1].Kind != Rotate {
		t.Errorf("refusals overwrote rare events: first are %+v", found[:2])
	}
	for i, e := range found[2:] {
		if e.Count != size+1+i {
			t.Fatalf("event %d counts %d, want %d: the oldest is overwritten first", i, e.Count, size+1+i)
		}
	}
	for key, e := range ledger.entries {
		if e.Expires.After(time.Now().Add(retention)) {
			t.Errorf("%q expires at %v", key, e.Expires)
		}
	}
	if n := len(ledger.entries); n != size+2 {
		t.Errorf("%d entries in the ledger", n)
	}
}

func TestAuditLog_WritesTheQueueInOrderAfterAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ledger := new(memoryLedger)
		l := newLog(t, ledger)
		start(t, l)
		l.Record(t.Context(), Event{Kind: Issue, Message: "certificate created"})
		events(t, l)
		ledger.fail(errLedger, false)
		for i := range maxQueue + 7 {
			l.Record(t.Context(), Event{Kind: Issue, Message: "issued", Count: i})
		}
		pass(10 * time.Minute)
		ledger.fail(nil, false)
		pass(2 * lastRetry)
		found := events(t, l)
		if len(found) != maxQueue+1 {
			t.Fatalf("%d events, want the newest %d and the one before", len(found), maxQueue)
		}
		for i, e := range found[1:] {
			if e.Count != i+7 || e.Sequence != uint64(i+1) {
				t.Fatalf("event %d is %+v", i, e)
			}
		}
	})
}

// leaderlessLedger is a ledger whose writes wait for a quorum.
type leaderlessLedger struct{ memoryLedger }

func (*leaderlessLedger) Write(ctx context.Context, _ []Entry) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestAuditLog_ReaderGivesUpBehindAWaitingWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLog(t, new(leaderlessLedger))
		l.Store(Event{Kind: Issue})
		go l.flush(t.Context())
		synctest.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := l.flush(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
	})
}

func TestAuditLog_StoresAnEventOnceWhenTheOutcomeOfAWriteIsUnknown(t *testing.T) {
	ledger := new(memoryLedger)
	l := newLog(t, ledger)
	l.Record(t.Context(), Event{Kind: Issue, Message: "certificate created"})
	events(t, l)
	l.Record(t.Context(), Event{Kind: Keys, Message: "locked"})
	ledger.fail(errLedger, true)
	if err := l.flush(t.Context()); !errors.Is(err, errLedger) {
		t.Fatal(err)
	}
	ledger.fail(nil, false)
	if found := events(t, l); len(found) != 2 {
		t.Errorf("stored %+v", found)
	}
}

// journal collects log lines.
type journal struct {
	mu   sync.Mutex
	text strings.Builder
}

func (j *journal) Write(b []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(b)
}

func (j *journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.String()
}

func TestAuditLog_BoundsWhatStrangersAdd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		said := new(journal)
		l := New(new(memoryLedger), 1, slog.New(slog.NewTextHandler(said, nil)))
		start(t, l)
		for i := range 1000 {
			l.Deny(t.Context(), Denial{
				Listener: "client", Reason: "unknown_authority", Remote: fmt.Sprint("10.0.0.", i%200), Err: errors.New(strings.Repeat("x", 10_000)),
			})
			l.Deny(t.Context(), Denial{Listener: "client", Reason: "plaintext", Err: errors.New("no TLS"), LogOnly: true})
		}
		pass(2 * refusalInterval)
		if n := strings.Count(said.String(), `msg="connection refused"`); n != 2*maxRefusalLines {
			t.Errorf("%d lines of single refusals, want %d", n, 2*maxRefusalLines)
		}
		if n := strings.Count(said.String(), `msg="further refusals"`); n != 2 || !strings.Contains(said.String(), "count=999") {
			t.Errorf("%d lines that count the others, want 2, with 999", n)
		}
		found := events(t, l)
		if len(found) != 2 || found[0].Remote != "10.0.0.0" || found[1].Count != 999 {
			t.Fatalf("stored %+v; want the first refusal, and one that counts 999", found)
		}
		if n := len(found[0].Detail); n > maxText {
			t.Errorf("a stranger's text of %d bytes is stored", n)
		}
		l.Deny(t.Context(), Denial{Listener: "client", Reason: "unknown_authority", Err: errors.New("again")})
		pass(time.Second)
		if found := events(t, l); len(found) != 3 {
			t.Errorf("the next interval's first refusal is not stored: %+v", found)
		}
	})
}
