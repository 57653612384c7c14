// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"errors"
	"time"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// maxHistoryStreams limits the streams to the member that one client stream takes for
// history. All calls share the connection's streams, and would wait if none were left.
// The limit is not shared, so a client that does not read delays only its own watchers.
const maxHistoryStreams = 16

// historyStallTimeout is how long a reader keeps its stream while it waits for the program.
const historyStallTimeout = 100 * time.Millisecond

// errNotJoined makes a reader of history try again.
var errNotJoined = errors.New("proxy: the watcher has not joined its feed yet")

// A watcher that begins in the past, or that has read too slowly, has a stream of its
// own to the member until it is level with its feed:
//
//	events, events, … ── progress: all up to revision R ── does the cursor have all after R? ── feed
//	                                    ▲                                   │ no
//	                                    └────────── ask again ──────────────┘
//
// The reader waits for the program before it receives more from the member, so
// flow control bounds its memory. If the program stalls, the reader closes the stream and
// later opens another: backpressure would delay all programs that share the connection.
//
// The member sends no progress before the start revision, so a watcher that is ahead of the
// member would hold its stream indefinitely. It has no history to read, and joins a feed
// without a stream.
type historyReader struct {
	stream   *watchStream
	target   *watcher
	key      feedKey
	timeline *timeline
	next     int64   // the first revision that the watcher has not got
	cursor   *cursor // paused

	closeStream context.CancelFunc // of the last stream to the member; may be nil

	claim *budget.Claim // for events that did not fit, which the next attempt reads again; may be nil
}

// historyEvent is what a reader of history has for the handler of its stream.
type historyEvent struct {
	target   *watcher
	response *watchResponse // events, or the end of the watch
	cursor   *cursor        // not nil: the watcher has caught up, and reads from here on
	next     int64
	err      error // closes the stream
}

func (w *watchStream) readHistory(target *watcher) {
	ctx, cancel := context.WithCancel(w.ctx)
	target.history = cancel
	r := &historyReader{stream: w, target: target, key: target.key, timeline: target.timeline, next: target.next, cursor: target.cursor}
	target.cursor = nil
	w.proxy.group.Go(func() {
		defer cancel()
		r.run(ctx)
	})
}

func (w *watchStream) deliverHistory(e historyEvent) error {
	if !w.active[e.target] {
		if e.cursor != nil {
			w.hub.detach(e.cursor)
		}
		return nil
	}
	switch {
	case e.err != nil:
		return e.err
	case e.cursor != nil:
		e.target.history, e.target.cursor, e.target.next = nil, e.cursor, e.next
		if !w.hub.resume(e.cursor, e.next) {
			w.readHistory(e.target) // dropped in this moment
			return nil
		}
		w.askProgress()
		return nil
	case e.response.canceled:
		// The ID stays in use until the program cancels it.
		delete(w.active, e.target)
		w.askProgress()
		end := *e.response
		end.created = false // that was said before
		return w.down.send(end.encode(e.target.id, nil, false))
	}
	return w.sendEvents(e.target, e.response)
}

func (r *historyReader) run(ctx context.Context) {
	defer func() { r.claim.Release() }()
	retry := newRetry()
	for {
		err := r.read(ctx, retry)
		if err == nil {
			return
		}
		if final := retry.failed(err); final != nil {
			_ = r.emit(ctx, historyEvent{err: final}) // the stream may have ended already
		}
		if ctx.Err() != nil {
			r.stream.hub.detach(r.cursor)
			return
		}
		retry.wait(ctx)
	}
}

// emit waits until the stream's handler takes an event.
func (r *historyReader) emit(ctx context.Context, e historyEvent) error {
	e.target = r.target
	if r.closeStream != nil {
		defer time.AfterFunc(historyStallTimeout, r.closeStream).Stop()
	}
	select {
	case r.stream.history <- e:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// read returns nil when the watcher has caught up or has ended.
func (r *historyReader) read(ctx context.Context, retry *retry) error {
	h := r.stream.hub
	if end := h.endOf(r.timeline); end != nil {
		return r.end(ctx, end)
	}
	if h.isAhead(r.timeline, r.next) {
		if done, err := r.join(ctx); done || err != nil {
			return err
		}
		return errNotJoined // the next attempt checks the timeline before it uses the new cursor
	}
	if r.claim != nil {
		defer r.claim.Release()
		select {
		case <-r.claim.Granted():
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	select {
	case r.stream.historySlots <- struct{}{}:
		defer func() { <-r.stream.historySlots }()
		memory := r.stream.down.memory
		if !memory.Take(budget.Sessions, budget.Medium, streamWindow) {
			return ErrMemory
		}
		defer memory.Give(budget.Sessions, streamWindow)
		return r.readStream(ctx, retry)
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *historyReader) readStream(ctx context.Context, retry *retry) error {
	h := r.stream.hub
	open, cancel := context.WithCancel(ctx)
	defer cancel()
	r.closeStream = cancel
	up, err := r.stream.proxy.openMemberWatch(open, h, r.timeline)
	if err != nil {
		return err
	}
	// If sending fails, receiving returns the reason.
	_ = up.SendMsg(r.key.create(r.next, false))
	_ = up.SendMsg(progressRequest())
	for {
		response, err := up.receive(ctx)
		if err != nil {
			return err
		}
		if len(response.events) > 0 && !r.admit(response) {
			return errMessageMemory // the next attempt reads them again
		}
		if !response.created {
			retry.succeeded()
		}
		if err := h.observe(r.timeline, response); err != nil {
			return err
		}
		switch {
		case response.canceled:
			r.claim.Release()
			return r.end(ctx, response)
		case response.id == allWatchers:
			r.claim.Release()
			r.next = max(r.next, response.revision+1)
			if done, err := r.join(ctx); done || err != nil {
				return err
			}
			retry.wait(ctx)                   // the member may lag behind the feed
			_ = up.SendMsg(progressRequest()) // as above
		case len(response.events) > 0:
			r.stream.down.pin(response)
			r.claim.Release()
			err := r.emit(ctx, historyEvent{response: response})
			r.stream.down.unpin(response)
			if err != nil {
				return err
			}
			r.next = response.lastRevision() + 1
		}
	}
}

// admit claims the memory of events. If it is not granted, the next attempt waits for it.
func (r *historyReader) admit(events *watchResponse) (granted bool) {
	down := r.stream.down
	weight, rank := down.budget.weight(budget.Events, events.size())
	r.claim, granted = down.memory.Claim(budget.Events, rank, weight, r.claim)
	return granted
}

// end cancels the watcher with a response.
func (r *historyReader) end(ctx context.Context, response *watchResponse) error {
	r.stream.hub.detach(r.cursor)
	return r.emit(ctx, historyEvent{response: response})
}

// join hands the watcher over to its cursor if that has all that follows.
// Otherwise it makes sure that it will.
func (r *historyReader) join(ctx context.Context) (done bool, err error) {
	ready, lost := r.stream.hub.covers(r.cursor, r.next)
	if ready {
		return true, r.emit(ctx, historyEvent{cursor: r.cursor, next: r.next})
	}
	if !lost {
		return false, nil
	}
	r.stream.hub.detach(r.cursor)
	cursor, attached := r.stream.hub.attach(r.key, r.stream.inbox, r.target, 0)
	r.cursor = cursor
	select {
	case result := <-attached:
		if result.response.canceled { // the rights have changed
			return true, r.end(ctx, result.response)
		}
		return false, nil
	case <-ctx.Done():
		return false, ctx.Err()
	}
}
