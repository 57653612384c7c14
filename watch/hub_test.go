// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// fixture is a real store with a hub.
type fixture struct {
	t     testing.TB
	store *kv.Store
	hub   *Hub
	index uint64
}

// open opens a store in memory; change may modify the hub before it runs.
func open(t testing.TB, change func(*Hub)) *fixture {
	t.Helper()
	return openStore(t, kv.Options{Dir: "store", FS: vfs.NewMem()}, change)
}

func openStore(t testing.TB, o kv.Options, change func(*Hub)) *fixture {
	t.Helper()
	o.Logger = slog.New(slog.DiscardHandler)
	o.Fatal = func(err error) { t.Errorf("fatal: %v", err) }
	store, err := kv.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	h := &fixture{t: t, store: store, hub: NewHub(store, Options{})}
	if change != nil {
		change(h.hub)
	}
	stop := run(t, h.hub)
	t.Cleanup(func() { stop(); _ = store.Close() })
	return h
}

// run runs a hub until the returned function is called.
func run(t testing.TB, hub *Hub) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- hub.Run(ctx) }()
	return func() {
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("the hub ended with %v", err)
		}
	}
}

// write commits one transaction: "k=v" puts, "-k" deletes.
func (h *fixture) write(changes ...string) int64 {
	h.t.Helper()
	b := h.store.NewBatch()
	defer b.Close()
	txn := b.Begin()
	for _, c := range changes {
		if key, deleted := strings.CutPrefix(c, "-"); deleted {
			txn.Delete(kv.Range{Key: []byte(key)}, false)
			continue
		}
		key, value, _ := strings.Cut(c, "=")
		txn.Put([]byte(key), []byte(value), 0)
	}
	rev := txn.End()
	h.commit(b)
	return rev
}

func (h *fixture) commit(b *kv.Batch) {
	h.t.Helper()
	h.index++
	if err := b.Commit(h.index); err != nil {
		h.t.Fatal(err)
	}
}

// compact discards the history before rev and waits until it is deleted.
func (h *fixture) compact(rev int64) {
	h.t.Helper()
	b := h.store.NewBatch()
	defer b.Close()
	done, err := b.Compact(rev)
	if err != nil {
		h.t.Fatal(err)
	}
	h.commit(b)
	<-done
}

// waitIdle returns when the hub has dispatched all events.
func (h *fixture) waitIdle() {
	h.t.Helper()
	c := h.hub.Watch(kv.Range{Key: []byte("no such key")}, 0)
	defer c.Close()
	c.group.RequestProgress()
	if d, err := c.group.Next(testContext(h.t)); err != nil || d.Cursor != nil {
		h.t.Fatalf("got %v, %v, want progress", d, err)
	}
}

// testContext returns a context with a generous timeout.
func testContext(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	t.Cleanup(cancel)
	return ctx
}

func prefix(p string) kv.Range {
	end := []byte(p)
	end[len(end)-1]++
	return kv.Range{Key: []byte(p), End: end}
}

func key(k string) kv.Range { return kv.Range{Key: []byte(k)} }

func show(e *Event) string {
	if e.Delete {
		return fmt.Sprintf("%d -%s", e.Revision, e.Record.Key())
	}
	return fmt.Sprintf("%d %s=%s", e.Revision, e.Record.Key(), e.Record.Value())
}

// want reads as many events as there are texts and compares them. It returns
// the revision of the last batch.
func want(t testing.TB, c *Cursor, texts ...string) (rev int64) {
	t.Helper()
	var got []string
	for len(got) < len(texts) {
		b, err := c.Next(testContext(t))
		if err != nil {
			t.Fatalf("after %q: %v", got, err)
		}
		for _, e := range b.Events {
			got = append(got, show(e))
		}
		rev = b.Revision
	}
	if g, w := strings.Join(got, ", "), strings.Join(texts, ", "); g != w {
		t.Fatalf("got %s; want %s", g, w)
	}
	return rev
}

// wantNothing checks that a cursor returns nothing once the hub is idle.
func (h *fixture) wantNothing(c *Cursor) {
	h.t.Helper()
	h.waitIdle()
	for {
		if d, ok := c.group.Take(); ok {
			h.t.Fatalf("got %v, %v; want nothing", d.Events, d.Err)
		}
		if _, synced := c.Progress(); synced || c.start > h.store.Revision() {
			return
		}
	}
}

func TestCursor_ReceivesTheEventsOfItsRange(t *testing.T) {
	h := open(t, nil)
	single, all, below := h.hub.Watch(key("b"), 0), h.hub.Watch(everything, 0), h.hub.Watch(prefix("b"), 0)
	h.write("a=1")
	h.write("b=1", "bb=1")
	h.write("-b", "c=1")
	want(t, single, "3 b=1", "4 -b")
	want(t, all, "2 a=1", "3 b=1", "3 bb=1", "4 -b", "4 c=1")
	want(t, below, "3 b=1", "3 bb=1", "4 -b")
	for _, c := range []*Cursor{single, all, below} {
		h.wantNothing(c)
	}
}

func TestCursor_StartsAtItsRevision(t *testing.T) {
	for _, test := range []struct {
		name  string
		from  int64
		first int64
	}{
		{"zero is from now on", 0, 7},
		{"the next revision is from now on", 7, 7},
		{"the present revision is included", 6, 6},
		{"the past is read from history", 3, 3},
		{"one is everything", 1, 2},
		{"the future is waited for", 9, 9},
	} {
		t.Run(test.name, func(t *testing.T) {
			h := open(t, nil)
			for rev := range 5 {
				h.write(fmt.Sprint("k=", rev+2)) // revisions 2 to 6
			}
			c := h.hub.Watch(key("k"), test.from)
			if test.first > 6 {
				h.wantNothing(c)
			}
			for rev := range 5 {
				h.write(fmt.Sprint("k=", rev+7))
			}
			var texts []string
			for rev := test.first; rev <= 11; rev++ {
				texts = append(texts, fmt.Sprintf("%d k=%d", rev, rev))
			}
			want(t, c, texts...)
			h.wantNothing(c)
		})
	}
}

// failingSource fails with the error that fault receives.
type failingSource struct {
	Source
	fault chan error
}

func (b *failingSource) Wait(ctx context.Context, _ int64) error {
	select {
	case err := <-b.fault:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestHub_StopEndsItsCursors(t *testing.T) {
	h := open(t, nil)
	source := &failingSource{h.store, make(chan error, 1)}
	hub := NewHub(source, Options{})
	before := hub.Watch(key("k"), 0)
	source.fault <- kv.ErrClosed
	if err := hub.Run(t.Context()); !errors.Is(err, kv.ErrClosed) {
		t.Errorf("run ended with %v", err)
	}
	wantEnd(t, before, ErrStopped)
	wantEnd(t, hub.Watch(key("k"), 0), ErrStopped)
	wantEnd(t, hub.Watch(key("k"), 1), kv.ErrClosed)
}

// openUncached opens a store that keeps only its newest batch in memory.
func openUncached(t testing.TB) *fixture {
	t.Helper()
	return openStore(t, kv.Options{Dir: "store", FS: vfs.NewMem(), EventCacheBytes: 1}, nil)
}

// If the hub is so late for a compaction that events have left the cache, cursors
// that miss events fail. One that starts later continues.
func TestHub_BehindACompactionFailsOnlyCursorsThatMissEvents(t *testing.T) {
	h := openUncached(t)
	late := NewHub(h.store, Options{})
	present, future, modelEvent := late.Watch(key("k"), 0), late.Watch(key("k"), 9), late.Watch(key("k"), 8)
	for rev := range 9 {
		h.write(fmt.Sprint("k=", rev+2)) // revisions 2 to 10
	}
	h.compact(8)
	defer run(t, late)()
	want(t, future, "9 k=9", "10 k=10")
	want(t, modelEvent, "8 k=8", "9 k=9", "10 k=10")
	var compacted *CompactedError
	if _, err := present.Next(testContext(t)); !errors.As(err, &compacted) || compacted.Revision != 8 {
		t.Errorf("got %v", err)
	}
}

// A member that repeats its log after a restart is late for each compaction in it, and
// has no watchers yet.
func TestHub_BehindACompactionWarnsOnlyAboutWatchers(t *testing.T) {
	for _, watched := range []bool{false, true} {
		h := openUncached(t)
		var log bytes.Buffer
		late := NewHub(h.store, Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		if watched {
			late.Watch(key("k"), 0)
		}
		for rev := range 9 {
			h.write(fmt.Sprint("k=", rev+2)) // revisions 2 to 10
		}
		h.compact(8)
		stop := run(t, late)
		want(t, late.Watch(key("k"), 10), "10 k=10")
		stop()
		if warned := strings.Contains(log.String(), "watchers=1"); warned != watched || !watched && log.Len() > 0 {
			t.Errorf("watched %v: log %q", watched, &log)
		}
	}
}

// allocations returns the hub's allocations for an event of one watcher among
// many with other keys.
func allocations(t *testing.T, others int) float64 {
	h := open(t, nil)
	g := h.hub.Group()
	for i := range others {
		g.Watch(key(fmt.Sprint("other", i)), 0)
		g.Watch(prefix(fmt.Sprint("range", i, "/")), 0)
	}
	mine := h.hub.Watch(key("k"), 0)
	h.write("k=1")
	want(t, mine, "2 k=1")
	events, _, err := h.store.Events(everything, 2, 2, 1)
	if err != nil {
		t.Fatal(err)
	}
	cost := testing.AllocsPerRun(100, func() {
		h.hub.dispatchRevision(slices.Values(events), 3)
		if n := len(h.hub.matches); n != 1 {
			t.Fatalf("%d watched ranges were visited", n)
		}
		if _, err := mine.Next(t.Context()); err != nil {
			t.Fatal(err)
		}
	})
	if len(g.queue) > 0 || len(g.Ready()) > 0 {
		t.Error("other cursors were woken")
	}
	return cost
}

func TestHub_EventCostsOnlyMatchingCursors(t *testing.T) {
	few, many := allocations(t, 1), allocations(t, 10_000)
	if few != many {
		t.Errorf("an event costs %v allocations among few and %v among many", few, many)
	}
}

// countedReads counts the reads of the history.
type countedReads struct {
	Source
	reads atomic.Int64
}

func (s *countedReads) Events(r kv.Range, from, to int64, maxBytes int) ([]kv.Event, int64, error) {
	s.reads.Add(1)
	return s.Source.Events(r, from, to, maxBytes)
}

func TestHub_PausesWhileNobodyWatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var source countedReads
		h := open(t, func(hub *Hub) { source.Source, hub.source = hub.source, &source })
		for range 3 {
			h.write("other=1") // the hub notices that the last watcher has gone
			synctest.Wait()
			source.reads.Store(0)
			unseen := h.write("a=1")
			synctest.Wait()
			if n := source.reads.Load(); n != 0 {
				t.Errorf("the hub read the history %d times for nobody", n)
			}
			present, past := h.hub.Watch(key("a"), 0), h.hub.Watch(key("a"), unseen)
			if rev, synced := present.Progress(); rev != unseen || !synced {
				t.Errorf("the first watcher is at revision %d, synced: %t; want %d", rev, synced, unseen)
			}
			next := fmt.Sprintf("%d a=2", h.write("a=2"))
			want(t, present, next)
			want(t, past, fmt.Sprintf("%d a=1", unseen), next)
			present.Close()
			past.Close()
		}
	})
}

func TestHub_MissesNoEventWhenItResumes(t *testing.T) {
	h := open(t, nil)
	for range 2000 {
		from := h.write("other=1") + 1
		var c *Cursor
		var watching sync.WaitGroup
		watching.Go(func() { c = h.hub.Watch(key("a"), from) })
		h.write("a=1")
		h.write("a=2")
		watching.Wait()
		want(t, c, fmt.Sprintf("%d a=1", from), fmt.Sprintf("%d a=2", from+1))
		c.Close()
	}
}

// brokenRevisions is a store that fails to stream each revision after its first event.
type brokenRevisions struct{ *kv.Store }

func (s brokenRevisions) LargeRevision(rev int64) iter.Seq[kv.Event] {
	events, _, _ := s.Events(everything, rev, rev, 1)
	return slices.Values([]kv.Event{events[0], {}})
}

func TestHub_DeliversNoPartOfARevisionThatItFailedToRead(t *testing.T) {
	h := openUncached(t)
	hub := NewHub(brokenRevisions{h.store}, Options{})
	first, second := hub.Watch(everything, 0), hub.Watch(key("b"), 0)
	defer run(t, hub)()
	h.write("a=1", "b=1")
	want(t, first, "2 a=1", "2 b=1")
	want(t, second, "2 b=1")
}
