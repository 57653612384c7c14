// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"cmp"
	"container/list"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"math"
	"slices"
	"sync"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv"
)

// Hub follows the history for all cursors. Its methods may be called
// concurrently.
type Hub struct {
	source  Source
	recent  recentSource
	log     *slog.Logger
	limits  limits
	metrics metrics

	// mu guards everything below, and the fields of groups and cursors that say
	// so. It is held for the work of at most one revision, and never while waiting. The
	// source is read under it only for a large revision.
	mu sync.Mutex

	next            int64     // attached cursors have all events before this revision
	index           index     // the attached cursors
	withPending     list.List // the cursors with pending events; the first has waited longest to be served
	pendingBytes    int       // memory of all pending events
	maxPendingBytes int       // see LimitPendingBytes; 0: not called
	groups          map[*Group]struct{}
	progressWaiters map[*Group]struct{} // groups that wait until next passes their wantedProgress
	minWanted       int64               // lower bound of wantedProgress in progressWaiters
	ended           error               // set when Run returns
	paused          chan struct{}       // set while Run waits for the first group, which closes it

	matches    []*cursorSet // buffer of dispatchRevision
	overflowed []*Cursor    // buffer of dispatchRevision
}

// NewHub returns a hub that follows the source from its current revision on,
// once Run is called. Cursors may be created before.
func NewHub(source Source, o Options) *Hub {
	h := &Hub{
		source:          source,
		recent:          noRecentEvents{},
		log:             cmp.Or(o.Logger, slog.New(slog.DiscardHandler)),
		limits:          o.limits(),
		next:            source.Revision() + 1,
		index:           index{keys: make(map[string]*cursorSet)},
		groups:          make(map[*Group]struct{}),
		progressWaiters: make(map[*Group]struct{}),

		minWanted: math.MaxInt64,
	}
	if recent, ok := source.(recentSource); ok {
		h.recent = recent
	}
	h.metrics = newMetrics(o.Registerer, h)
	return h
}

// Run follows the history until ctx is done or the source fails, and returns the
// reason. Then all cursors fail with [ErrStopped].
func (h *Hub) Run(ctx context.Context) error {
	err := h.follow(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ended = fmt.Errorf("%w: %w", ErrStopped, err)
	h.retainLocked()
	for g := range h.groups {
		for c := range g.cursors {
			g.enqueueLocked(c)
		}
	}
	return err
}

var everything = kv.Range{Key: []byte{0}, End: []byte{0}}

func (h *Hub) follow(ctx context.Context) error {
	for ctx.Err() == nil {
		from, paused := h.nextOrPause()
		if paused != nil {
			select {
			case <-paused:
			case <-ctx.Done():
			}
			continue
		}
		if err := h.source.Wait(ctx, from); err != nil {
			return err
		}
		if events := h.recent.LargeRevision(from); events != nil {
			h.dispatchRevision(events, from)
			continue
		}
		events, next, err := h.events(everything, from, h.source.Revision())
		switch {
		case errors.Is(err, kv.ErrCompacted):
			next = h.source.Compacted()
			if behind := h.skipCompacted(next); behind > 0 { // none at a start that repeats a compaction
				h.log.Warn("watchers fell behind a compaction", "watchers", behind, "rev", from, "compacted", next)
			}
		case err != nil:
			return fmt.Errorf("follow the history from revision %d: %w", from, err)
		default:
			h.dispatch(events, next)
		}
	}
	return ctx.Err()
}

// tooManyEvents reports whether a revision has more events of r than a group's batch may hold.
func (h *Hub) tooManyEvents(r kv.Range, rev int64) bool {
	if len(r.End) == 0 {
		return false
	}
	events := h.recent.LargeRevision(rev)
	if events == nil {
		return false
	}
	keys, n := keyrange.Of(r.Key, r.End), 0
	for e := range events {
		if e.Record != nil && keys.Contains(e.Record.Key()) {
			n++
			if n > maxRevisionEvents {
				return true
			}
		}
	}
	return false
}

// events reads a batch of the history, from memory if it is compacted.
func (h *Hub) events(r kv.Range, from, to int64) ([]kv.Event, int64, error) {
	events, next, err := h.source.Events(r, from, to, h.limits.batch)
	if !errors.Is(err, kv.ErrCompacted) {
		return events, next, err
	}
	if events, next, ok := h.recent.RecentEvents(r, from, to, h.limits.batch); ok {
		return events, next, nil
	}
	return nil, 0, err
}

// retainLocked asks the source to keep the events that the hub has yet to
// dispatch.
func (h *Hub) retainLocked() {
	if len(h.groups) == 0 || h.ended != nil {
		h.recent.RetainEvents(0)
		return
	}
	h.recent.RetainEvents(h.next)
}

// nextOrPause returns the next revision to dispatch. If nobody watches, it also returns
// a channel to wait for, so that writes do not wake the hub.
func (h *Hub) nextOrPause() (next int64, paused <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.groups) == 0 {
		h.paused = make(chan struct{})
	}
	h.retainLocked()
	return h.next, h.paused
}

// resumeLocked lets a paused hub continue after the source's current revision.
func (h *Hub) resumeLocked(current int64) {
	if h.paused == nil {
		return
	}
	h.next = max(h.next, current+1)
	close(h.paused)
	h.paused = nil
}

// dispatch adds the events before revision next to the cursors that watch their
// keys.
func (h *Hub) dispatch(events []kv.Event, next int64) {
	for len(events) > 0 {
		rev, n := events[0].Record.ModRevision(), 1
		for n < len(events) && events[n].Record.ModRevision() == rev {
			n++
		}
		h.dispatchRevision(slices.Values(events[:n]), rev)
		events = events[n:]
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.advanceLocked(next)
}

// dispatchRevision adds all events of one revision while it holds the lock, so
// that nobody sees only some of them.
func (h *Hub) dispatchRevision(events iter.Seq[kv.Event], rev int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for e := range events {
		if e.Record == nil { // the source has failed; cursors find out why when they read the revision
			h.skipLocked(rev + 1)
			break
		}
		var shared *Event
		h.matches = h.index.match(h.matches[:0], e.Record.Key())
		for _, s := range h.matches {
			for _, c := range s.cursors {
				if rev < c.attachedFrom || c.overflowed {
					continue
				}
				if shared == nil {
					shared = &Event{Event: e, Revision: rev, source: h.source}
				}
				h.addPendingLocked(c, shared)
			}
		}
	}
	for i, c := range h.overflowed {
		if c.overflowed {
			h.fallBehindLocked(c)
		}
		h.overflowed[i] = nil
	}
	h.overflowed = h.overflowed[:0]
	for h.isFullLocked() {
		h.fallBehindLocked(h.withPending.Front().Value.(*Cursor))
	}
	h.advanceLocked(rev + 1)
}

// LimitPendingBytes lowers the limit of all pending events below [MaxTotalPendingBytes], from
// the next revision on. Cursors that lose theirs read the history instead.
func (h *Hub) LimitPendingBytes(bytes int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.maxPendingBytes = bytes
}

func (h *Hub) isFullLocked() bool {
	return h.pendingBytes > min(h.limits.total, cmp.Or(h.maxPendingBytes, h.limits.total))
}

// advanceLocked notes that all events before next were dispatched.
func (h *Hub) advanceLocked(next int64) {
	h.next = next
	if next <= h.minWanted {
		return
	}
	h.minWanted = math.MaxInt64
	for g := range h.progressWaiters {
		if g.wantedProgress < next {
			delete(h.progressWaiters, g)
			g.enqueueProgressLocked()
		} else {
			h.minWanted = min(h.minWanted, g.wantedProgress)
		}
	}
}

// skipCompacted continues after a compaction that the hub was too slow for.
// Cursors that miss events find out when they read the history; it returns their
// number.
func (h *Hub) skipCompacted(next int64) (behind int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	behind = h.skipLocked(next)
	h.advanceLocked(next)
	return behind
}

// skipLocked makes the cursors read the revisions before next from the history.
func (h *Hub) skipLocked(next int64) (behind int) {
	for g := range h.groups {
		for c := range g.cursors {
			if c.set != nil && c.attachedFrom < next {
				h.fallBehindLocked(c)
				behind++
			}
		}
	}
	return behind
}
