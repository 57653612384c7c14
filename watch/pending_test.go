// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/unraced"
)

// If all cursors together exceed the limit, those that are not served lose
// their pending events.
func TestPending_LimitDropsTheLeastRecentlyServed(t *testing.T) {
	h := open(t, func(h *Hub) { h.LimitPendingBytes(10_000) })
	served := h.hub.Watch(key("served"), 0)
	var stalled []*Cursor
	for i := range 20 {
		stalled = append(stalled, h.hub.Watch(key(fmt.Sprint("stalled", i)), 0))
	}
	value := strings.Repeat("v", 800)
	for i := range 20 {
		rev := h.write(fmt.Sprint("stalled", i, "=", value))
		h.write(fmt.Sprint("served=", i))
		h.waitIdle()
		want(t, served, fmt.Sprintf("%d served=%d", rev+1, i))
		h.hub.mu.Lock()
		if h.hub.pendingBytes > 10_000 {
			t.Errorf("%d bytes are held", h.hub.pendingBytes)
		}
		if served.set == nil {
			t.Error("the cursor that is served fell behind")
		}
		h.hub.mu.Unlock()
	}
	for i, c := range stalled {
		want(t, c, fmt.Sprintf("%d stalled%d=%s", 2+2*i, i, value))
	}
}

func TestCursor_PutBackRepeatsEvents(t *testing.T) {
	for name, change := range map[string]func(*Hub){
		"as pending events":    nil,
		"from the history":     func(h *Hub) { h.limits.attachDistance = 0 },
		"when they do not fit": func(h *Hub) { h.limits.events = 1 },
		"when the hub is full": func(h *Hub) { h.limits.total = 1 },
	} {
		t.Run(name, func(t *testing.T) {
			h := open(t, change)
			live := h.hub.Watch(key("k"), 0)
			for i := range 3 {
				h.write(fmt.Sprint("k=", i))
			}
			h.waitIdle()
			cursors := []*Cursor{live, h.hub.Watch(key("k"), 1)}
			for _, c := range cursors {
				b, err := c.Next(testContext(t))
				if err != nil || len(b.Events) != 3 {
					t.Fatalf("got %d events, %v", len(b.Events), err)
				}
				c.PutBack(b.Events[1:])
				if rev, _ := c.Progress(); rev != 2 {
					t.Errorf("progress is %d, want 2", rev)
				}
			}
			h.write("k=3")
			for _, c := range cursors {
				want(t, c, "3 k=1", "4 k=2", "5 k=3")
			}
		})
	}
}

// manyWatchers is a fixture with a cursor for each key. Every transaction puts
// the next hundred keys, in a cycle.
type manyWatchers struct {
	*fixture
	keys          int
	group         *Group
	cursors       map[*Cursor]int // the key of each cursor
	got           []int           // number of events for each key; used only by the serving goroutine
	first         int64           // revision of the first transaction
	written       int             // number of events
	notifications chan int64      // number of progress notifications
}

const (
	perTxn        = 100
	cacheBytes    = 4 << 20
	memtableBytes = 1 << 20
)

func newManyWatchers(t testing.TB, keys int) *manyWatchers {
	// The store's caches are small, so that its memory is constant.
	h := openStore(t, kv.Options{Dir: t.TempDir(), EventCacheBytes: 512 << 10, CacheBytes: cacheBytes, MemtableBytes: memtableBytes}, nil)
	c := &manyWatchers{
		fixture: h, keys: keys, group: h.hub.Group(), cursors: make(map[*Cursor]int), got: make([]int, keys),
		first: h.store.Revision() + 1, notifications: make(chan int64),
	}
	for i := range keys {
		c.cursors[c.group.Watch(key(c.key(i)), 0)] = i
	}
	done := make(chan error, 1)
	go func() { done <- c.serve() }()
	t.Cleanup(func() {
		c.group.Close()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return c
}

func (c *manyWatchers) key(event int) string { return fmt.Sprintf("key%06d", event%c.keys) }

func (c *manyWatchers) value(event int) string { return fmt.Sprintf("value%08d", event) }

func (c *manyWatchers) rev(event int) int64 { return c.first + int64(event/perTxn) }

// serve takes the events of all watchers until the group is closed.
func (c *manyWatchers) serve() error {
	for {
		d, ok := c.group.Take()
		switch {
		case !ok && c.group.err() != nil:
			return nil
		case !ok:
			<-c.group.Ready()
		case d.Err != nil:
			return d.Err
		case d.Cursor == nil:
			c.notifications <- d.Revision
		default:
			i := c.cursors[d.Cursor]
			for _, e := range d.Events {
				if err := c.compare(e, i+c.got[i]*c.keys); err != nil {
					return fmt.Errorf("watcher of key %d: %w", i, err)
				}
				c.got[i]++
			}
		}
	}
}

func (c *manyWatchers) compare(e *Event, event int) error {
	if e.Delete || e.Revision != c.rev(event) || string(e.Record.Key()) != c.key(event) || string(e.Record.Value()) != c.value(event) {
		return fmt.Errorf("got %s, want event %d at %d", show(e), event, c.rev(event))
	}
	return nil
}

// pass writes events in transactions of a hundred.
func (c *manyWatchers) pass(events int) {
	c.t.Helper()
	for range events / perTxn {
		b := c.store.NewBatch()
		txn := b.Begin()
		for range perTxn {
			txn.Put([]byte(c.key(c.written)), []byte(c.value(c.written)), 0)
			c.written++
		}
		txn.End()
		c.commit(b)
		b.Close()
	}
}

// settled returns when all watchers that are served have all events, and checks
// them.
func (c *manyWatchers) settled() {
	c.t.Helper()
	c.group.RequestProgress()
	if rev := <-c.notifications; rev != c.rev(c.written-1) {
		c.t.Fatalf("progress %d, want %d", rev, c.rev(c.written-1))
	}
	for i, n := range c.got {
		if n != c.written/c.keys {
			c.t.Fatalf("the watcher of key %d got %d events, want %d", i, n, c.written/c.keys)
		}
	}
}

// heap returns the size of the reachable heap.
func heap() int {
	runtime.GC()
	runtime.GC() // the first run may have run finalizers
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// wantHeap waits until the heap is not larger than most. Pebble's compactions
// use tens of megabytes while they run.
func wantHeap(t testing.TB, most int) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for {
		size := heap()
		if size <= most {
			t.Logf("the heap is %d KiB, %d below what it may be", size>>10, (most-size)>>10)
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the heap is %d KiB, want at most %d", size>>10, most>>10)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// unsteady returns how much the store's heap varies. Without cgo, and sometimes
// with the race detector, Pebble's cache and memtables are on the heap.
func unsteady() int {
	info, ok := debug.ReadBuildInfo()
	if ok && !racing && slices.Contains(info.Settings, debug.BuildSetting{Key: "CGO_ENABLED", Value: "1"}) {
		return 1 << 20
	}
	return cacheBytes + 2*memtableBytes
}

// A cursor that nobody serves uses at most MaxPendingBytes, however much it
// misses. Watchers of other keys are not affected, and when it is served again
// it returns all events.
func TestPending_StalledCursorUsesLimitedMemory(t *testing.T) {
	unraced.Skip(t, "measures memory")
	keys, events := 10_000, 200_000 // 60 MB if all were held
	c := newManyWatchers(t, keys)
	c.pass(100_000) // fills the store's caches
	c.settled()
	most := heap() + MaxPendingBytes + unsteady()

	first := c.written
	stalled := c.hub.Watch(everything, 0)
	defer stalled.Close()
	c.pass(defaultLimits().events - perTxn) // its pending events reach the limit
	wantHeap(t, most)
	c.pass(events / 5) // more than its own limit, less than the limit for all
	wantHeap(t, most)
	c.pass(first + events - c.written)
	c.settled()
	wantHeap(t, most)

	for next := first; next < first+events+perTxn; {
		if next == first+events { // after a large last chunk, only the next call attaches the cursor
			c.pass(perTxn)
		}
		b, err := stalled.Next(testContext(t))
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range b.Events {
			if err := c.compare(e, next); err != nil {
				t.Fatal(err)
			}
			next++
		}
	}
	if rev, synced := stalled.Progress(); rev != c.rev(c.written-1) || !synced {
		t.Errorf("at %d, synced %v, after the last event", rev, synced)
	}
}
