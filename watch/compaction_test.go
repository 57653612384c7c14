// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/cleatd/cleat/kv"
)

// writeAndCompact commits one batch that puts key k at the next revisions, with
// the revision as its value, and compacts at the last one.
func (h *fixture) writeAndCompact(revisions int) {
	h.t.Helper()
	b := h.store.NewBatch()
	for range revisions {
		txn := b.Begin()
		txn.Put([]byte("k"), fmt.Append(nil, b.Revision()+1), 0)
		txn.End()
	}
	if _, err := b.Compact(b.Revision()); err != nil {
		h.t.Fatal(err)
	}
	h.commit(b)
}

func TestHub_CompactionDoesNotCancelCursorsThatAreUpToDate(t *testing.T) {
	for name, open := range map[string]func(testing.TB) *fixture{
		"the batch fits into the event cache": func(t testing.TB) *fixture { return open(t, nil) },
		"the batch is larger than the cache":  openUncached,
	} {
		t.Run(name, func(t *testing.T) {
			h := open(t)
			busy, quiet := h.hub.Watch(key("k"), 0), h.hub.Watch(prefix("quiet"), 0)
			h.writeAndCompact(3)
			want(t, busy, "2 k=2", "3 k=3", "4 k=4")
			h.write("quiet=1")
			want(t, quiet, "5 quiet=1")
		})
	}
}

func TestHub_CompactionDoesNotCancelCursorsThatTheSameBatchOverflows(t *testing.T) {
	h := open(t, func(hub *Hub) { hub.limits.events = 1 })
	c := h.hub.Watch(key("k"), 0)
	h.writeAndCompact(3)
	h.waitIdle()
	want(t, c, "2 k=2", "3 k=3", "4 k=4")
}

// replayAndCompact is writeAndCompact in a cluster that follows another one, for
// the given revisions.
func (h *fixture) replayAndCompact(revisions ...int64) {
	h.t.Helper()
	b := h.store.NewBatch()
	for _, rev := range revisions {
		b.Replay(kv.Change{Main: rev, Key: []byte("k"), Record: kv.NewRecord([]byte("k"), fmt.Append(nil, rev), 2, rev, rev-1, 0)})
	}
	if _, err := b.CompactReplayed(b.Revision()); err != nil {
		h.t.Fatal(err)
	}
	h.commit(b)
}

func TestHub_ReplayedCompactionCancelsOnlyCursorsThatMissEvents(t *testing.T) {
	h := open(t, nil)
	c := h.hub.Watch(key("k"), 0)
	h.replayAndCompact(2, 3, 4)
	want(t, c, "2 k=2", "3 k=3", "4 k=4")
	h.replayAndCompact(6, 7)
	if _, err := c.Next(testContext(t)); !errors.Is(err, kv.ErrCompacted) {
		t.Errorf("without revision 5: %v", err)
	}
}

// The events are still in memory, and a late hub has yet to dispatch them.
func TestCursor_ThatStartsBelowTheCompactRevisionFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := open(t, nil)
		late := NewHub(h.store, Options{})
		earlier := late.Watch(key("k"), 2)
		h.writeAndCompact(3)
		cursors := []*Cursor{h.hub.Watch(key("k"), 2), late.Watch(key("k"), 2)}
		defer run(t, late)()
		want(t, earlier, "2 k=2", "3 k=3", "4 k=4")
		for _, c := range cursors {
			var compacted *CompactedError
			if _, err := c.Next(testContext(t)); !errors.As(err, &compacted) || !errors.Is(err, kv.ErrCompacted) || compacted.Revision != 4 {
				t.Errorf("got %v, want a compaction at 4", err)
			}
		}
	})
}
