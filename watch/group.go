// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"context"
	"errors"
	"fmt"

	"github.com/cleatd/cleat/kv"
)

// Group serves many cursors from one goroutine, in turn. That goroutine waits
// for Ready and then calls Take until it returns false, or it calls Next, which
// does both. All other methods may be called concurrently.
type Group struct {
	hub   *Hub
	ready chan struct{} // holds a token while there may be something to take

	// Guarded by Hub.mu.
	single         bool // the group belongs to a single cursor and closes with it
	leavesLarge    bool // see Hub.StreamingGroup
	cursors        map[*Cursor]struct{}
	queue          []*Cursor // cursors with something to do; nil stands for a progress notification
	wantedProgress int64     // minimum revision of the requested progress notification; zero if none is requested
	askedProgress  int64     // wantedProgress as requested, before a cursor that starts in the future raised it
	nextWanted     int64     // minimum revision of a later request, which waits for this one; zero if there is none
	progressDue    bool      // the notification is queued, and waits only for events up to wantedProgress
	delivered      int64     // the highest revision of an event that Take has returned, or of a cursor's Progress
	ended          error
}

// Delivery is the result of Take: a cursor's events, the error that closed the
// cursor, or, without a cursor, a progress notification with the revision up to
// which all cursors of the group have received everything.
type Delivery struct {
	Cursor *Cursor
	Batch
	Err error // a *CompactedError, ErrStopped, or the store's; the cursor is closed
}

// Group returns an empty group. The caller closes it.
func (h *Hub) Group() *Group { return h.newGroup(false) }

// StreamingGroup is like Group, for a receiver that must not hold a large revision in memory.
// The group delivers a revision with thousands of a cursor's events as one event without a
// record, and the receiver reads them one at a time from kv.Store.LargeRevision.
func (h *Hub) StreamingGroup() *Group { return h.newGroup(true) }

func (h *Hub) newGroup(leavesLarge bool) *Group {
	g := &Group{hub: h, leavesLarge: leavesLarge, ready: make(chan struct{}, 1), cursors: make(map[*Cursor]struct{})}
	current := h.source.Revision()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.groups[g] = struct{}{}
	h.resumeLocked(current)
	h.retainLocked()
	return g
}

// Watch adds a cursor to the group; r and from are as for [Hub.Watch]. Its
// events may be delivered before Watch returns.
func (g *Group) Watch(r kv.Range, from int64) *Cursor {
	h := g.hub
	compacted := from != 0 && from < h.source.Compacted() && !emptyRange(r)
	if from == 0 {
		from = h.source.Revision() + 1
	}
	c := &Cursor{group: g, keys: r, start: from, compacted: compacted, next: from}
	h.mu.Lock()
	defer h.mu.Unlock()
	if g.ended != nil {
		c.closed = true
		return c
	}
	g.cursors[c] = struct{}{}
	if emptyRange(r) {
		c.next = max(c.next, h.next)
	}
	h.tryAttachLocked(c)
	if !c.synced() || h.ended != nil {
		g.enqueueLocked(c)
	}
	return c
}

// Ready returns a channel that holds a token when Take may return something.
func (g *Group) Ready() <-chan struct{} { return g.ready }

// Take returns the next delivery, if there is one. It reads the history in
// small chunks. If a chunk contains nothing it returns false and sets Ready, so
// that its caller can do other work.
func (g *Group) Take() (Delivery, bool) {
	h := g.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	defer g.wakeIfQueuedLocked()
	for len(g.queue) > 0 {
		c := g.queue[0]
		g.queue[0] = nil
		g.queue = g.queue[1:]
		if c == nil {
			return g.takeProgressLocked()
		}
		c.queued = false
		if c.closed {
			continue
		}
		if h.ended != nil {
			return h.failLocked(c, h.ended), true
		}
		if c.compacted {
			return h.failLocked(c, h.historyError(kv.ErrCompacted, c.start)), true
		}
		h.tryAttachLocked(c)
		if !c.synced() {
			return h.readHistoryLocked(c)
		}
		switch {
		case len(c.pending) == 0:
		case g.heldBackLocked(c.pending[0]):
			g.enqueueLocked(c) // behind the notification
		default:
			return h.takePendingLocked(c), true
		}
	}
	return Delivery{}, false
}

// NextFits reports whether Take would now return at most that many bytes of events,
// without reading the history.
func (g *Group) NextFits(bytes int) bool {
	g.hub.mu.Lock()
	defer g.hub.mu.Unlock()
	for _, c := range g.queue {
		switch {
		case c == nil:
			return true
		case !c.closed && (!c.synced() || len(c.pending) > 0 && !g.heldBackLocked(c.pending[0])):
			return c.synced() && c.bytes <= bytes
		}
	}
	return true
}

// Next waits for the next delivery. It fails with ctx's error, or with the
// reason for which the group was closed.
func (g *Group) Next(ctx context.Context) (Delivery, error) {
	for ctx.Err() == nil {
		if d, ok := g.Take(); ok {
			return d, nil
		}
		if err := g.err(); err != nil {
			return Delivery{}, err
		}
		select {
		case <-g.ready:
		case <-ctx.Done():
		}
	}
	return Delivery{}, ctx.Err()
}

// Len returns the number of cursors.
func (g *Group) Len() int {
	g.hub.mu.Lock()
	defer g.hub.mu.Unlock()
	return len(g.cursors)
}

// Position describes a cursor to an observer, who must not change its keys.
type Position struct {
	Keys  kv.Range
	Start int64
	Lag   int64 // revisions that the hub has dispatched and the cursor has not passed
}

// Positions describes the cursors, in no order. It does not affect their progress.
func (g *Group) Positions() []Position {
	h, all := g.hub, make([]Position, 0, g.Len())
	h.mu.Lock()
	defer h.mu.Unlock()
	for c := range g.cursors {
		all = append(all, Position{c.keys, c.start, max(0, h.next-1-h.progressLocked(c))})
	}
	return all
}

// Close closes the group and its cursors. A second call does nothing.
func (g *Group) Close() {
	h := g.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	for c := range g.cursors {
		h.closeLocked(c, ErrClosed)
	}
	g.endLocked(ErrClosed)
}

func (g *Group) endLocked(reason error) {
	if g.ended != nil {
		return
	}
	g.ended = reason
	g.queue = nil
	delete(g.hub.groups, g)
	delete(g.hub.progressWaiters, g)
	g.wake()
}

func (g *Group) err() error {
	g.hub.mu.Lock()
	defer g.hub.mu.Unlock()
	return g.ended
}

func (g *Group) enqueueLocked(c *Cursor) {
	if c.queued {
		return
	}
	c.queued = true
	g.queue = append(g.queue, c)
	g.wake()
}

func (g *Group) wakeIfQueuedLocked() {
	if len(g.queue) > 0 {
		g.wake()
	}
}

func (g *Group) wake() {
	select {
	case g.ready <- struct{}{}:
	default:
	}
}

// tryAttachLocked attaches a cursor that has almost reached the end of the
// history. The part that it still has to read is then limited, however fast new
// revisions come.
func (h *Hub) tryAttachLocked(c *Cursor) {
	if c.set == nil && !c.compacted && (c.nearEnd || h.next-c.next <= h.limits.attachDistance) {
		h.attachLocked(c)
	}
}

// readHistoryLocked returns the next chunk of the history for a cursor that is
// behind. It releases the lock while it reads. An empty chunk is no delivery.
func (h *Hub) readHistoryLocked(c *Cursor) (Delivery, bool) {
	end := h.next
	if c.set != nil {
		end = c.attachedFrom
	}
	from, to := c.next, min(end, c.next+h.limits.scanRevisions)-1
	whole := !c.group.leavesLarge
	h.mu.Unlock()
	events, next, err := h.readChunk(c.keys, from, to, whole)
	h.mu.Lock()
	if c.closed {
		return Delivery{}, false
	}
	if err != nil {
		return h.failLocked(c, h.historyError(err, from)), true
	}
	c.next, c.nearEnd = next, next >= end
	if !c.synced() || len(c.pending) > 0 {
		c.group.enqueueLocked(c)
	}
	return h.deliveryLocked(c, events), len(events) > 0
}

func (h *Hub) readChunk(r kv.Range, from, to int64, whole bool) (_ []*Event, next int64, _ error) {
	if !whole && from <= to && h.tooManyEvents(r, from) {
		return []*Event{{Revision: from}}, from + 1, nil
	}
	read, next, err := h.events(r, from, to)
	return newEvents(h.source, read), next, err
}

// takePendingLocked returns a cursor's pending events, up to the size of a
// batch.
func (h *Hub) takePendingLocked(c *Cursor) Delivery {
	n, size := 0, 0
	for n < len(c.pending) {
		e := c.pending[n]
		if size >= h.limits.batch && e.Revision != c.pending[n-1].Revision || c.group.heldBackLocked(e) {
			break
		}
		size += e.size()
		n++
	}
	events := h.removePendingLocked(c, n)
	if len(c.pending) > 0 {
		c.group.enqueueLocked(c)
	}
	return h.deliveryLocked(c, events)
}

func (h *Hub) deliveryLocked(c *Cursor, events []*Event) Delivery {
	h.metrics.events.Add(float64(len(events)))
	if n := len(events); n > 0 {
		c.group.delivered = max(c.group.delivered, events[n-1].Revision)
	}
	return Delivery{Cursor: c, Events: events, Revision: h.progressLocked(c)}
}

func (h *Hub) failLocked(c *Cursor, err error) Delivery {
	h.closeLocked(c, err)
	return Delivery{Cursor: c, Err: err}
}

func (h *Hub) historyError(err error, from int64) error {
	if errors.Is(err, kv.ErrCompacted) {
		return &CompactedError{Revision: h.source.Compacted()}
	}
	return fmt.Errorf("read the history from revision %d: %w", from, err)
}
