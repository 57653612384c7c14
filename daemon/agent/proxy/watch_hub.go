// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// A hub shares watches of the member between the watchers of this proxy:
//
//	                      ┌─ feed ── batches ──┬─ cursor ── watcher ─┐
//	member ── one stream ─┤                    └─ cursor ── watcher ─┤
//	                      └─ feed ── batches ──── cursor ── watcher ─┴─ streams of programs
//
// A feed is one watch of the member. Each new watcher asks the member for a watch
// of its own, from now on: so the member checks the watcher's permissions and tells the
// revision at which it begins. The first such watch becomes the feed's. The others
// are cancelled at once, because the feed has the same events.
//
// The hub never waits for a watcher. What a slow one has not read is dropped in
// the end, and the watcher asks the member for it (watch_history.go). No feed or
// watcher outlives a restore of the cluster (watch_timeline.go).
type hub struct {
	requiresLeader bool            // the member closes the stream if there is no leader
	memory         *budget.Account // for creations, which may outlive their watchers

	mu       sync.Mutex // guards the fields below, feeds, cursors and inboxes
	feeds    map[feedKey]*feed
	buffer   buffer
	inboxes  map[*inbox]bool
	timeline *timeline   // of the feeds
	creating []*creation // without a response; in the order of the requests

	// Of the current stream to the member.
	open     map[int64]*feed // by watch ID
	requests []*pb.WatchRequest
	queued   chan struct{} // holds a value if there are requests
	used     chan struct{} // holds a value if a stream is needed

	progressAsked  bool // the member owes a response, to those in progressFor
	progressFor    []*inbox
	progressQueued []*inbox // came later: need the next response
}

type creation struct {
	feed     *feed
	request  *pb.WatchRequest
	cursor   *cursor           // nil if the feed continues on a new stream
	response chan confirmation // gets the response, unless cursor is nil
	// timeline is the one to which the watcher's start revision refers; nil if it has none.
	// If it ends before the confirmation, the cursor is lost and the watcher is canceled.
	timeline *timeline
}

// confirmation is the member's response to a creation.
type confirmation struct {
	response *watchResponse
	timeline *timeline
	current  *watchResponse // the newest header at that time; a member that lags sends an older one
}

// maxBufferedBytes limits the events that slow watchers of a hub have not read.
const maxBufferedBytes = 32 << 20

func newHub(requiresLeader bool, p *Proxy) *hub {
	return &hub{
		requiresLeader: requiresLeader, memory: p.memory, buffer: buffer{limit: maxBufferedBytes, budget: p.budget},
		feeds: map[feedKey]*feed{}, inboxes: map[*inbox]bool{},
		timeline: new(timeline), open: map[int64]*feed{}, queued: make(chan struct{}, 1), used: make(chan struct{}, 1),
	}
}

func (h *hub) join() *inbox {
	h.mu.Lock()
	defer h.mu.Unlock()
	i := newInbox()
	h.inboxes[i] = true
	return i
}

// leave removes an inbox. Its cursors must be detached.
func (h *hub) leave(i *inbox) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.inboxes, i)
	isLeft := func(other *inbox) bool { return other == i }
	h.progressFor = slices.DeleteFunc(h.progressFor, isLeft)
	h.progressQueued = slices.DeleteFunc(h.progressQueued, isLeft)
}

// attach asks the member for a watch and attaches a paused cursor to its feed.
// The response says whether the watcher may begin, and at which revision. The member's
// watch begins now, whatever the watcher's start; only a negative one is passed on,
// for the member to refuse.
func (h *hub) attach(key feedKey, i *inbox, owner *watcher, start int64) (*cursor, <-chan confirmation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f := h.feeds[key]
	if f == nil {
		f = &feed{key: key, cursors: map[*cursor]bool{}}
		h.feeds[key] = f
	}
	c := &cursor{inbox: i, owner: owner}
	f.attach(c)
	asked := &creation{feed: f, request: key.create(min(start, 0), true), cursor: c, response: make(chan confirmation, 1)}
	if start > 0 {
		asked.timeline = h.timeline
	}
	h.creating = append(h.creating, asked)
	h.memory.Force(budget.Sessions, key.size())
	h.send(asked.request)
	signal(h.used)
	return c, asked.response
}

// detach removes a cursor, and the feed with its last one.
func (h *hub) detach(c *cursor) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.buffer.detach(c)
	h.removeIfUnused(c.feed)
}

// abandon makes a cursor lost without telling its watcher, which reads history next.
func (h *hub) abandon(c *cursor) {
	h.mu.Lock()
	defer h.mu.Unlock()
	c.paused = true
	if !c.lost {
		h.buffer.lose(c)
		h.removeIfUnused(c.feed)
	}
}

func (h *hub) removeIfUnused(f *feed) {
	if len(f.cursors) == 0 {
		h.removeFeed(f)
	}
}

// closeFeed notes that the member has no watch for a feed any more.
func (h *hub) closeFeed(f *feed) {
	f.open = false
	delete(h.open, f.id)
	if len(h.open) == 0 && h.progressAsked { // the member responds only if there are watchers
		h.progressQueued = append(h.progressFor, h.progressQueued...)
		h.progressAsked, h.progressFor = false, nil
	}
}

// removeFeed removes a feed. Watchers that it still has ask the member themselves, and
// learn the reason.
func (h *hub) removeFeed(f *feed) {
	for c := range f.cursors {
		h.buffer.lose(c)
	}
	if f.open {
		h.send(cancelRequest(f.id)) // after a compaction too, to free the ID
		h.closeFeed(f)
	}
	if h.feeds[f.key] == f {
		delete(h.feeds, f.key)
	}
}

// covers reports whether a cursor has all events from a revision on, or is lost.
func (h *hub) covers(c *cursor, from int64) (covered, lost bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return c.covers(from), c.lost
}

func (c *cursor) covers(from int64) bool { return !c.lost && c.from > 0 && from >= c.from }

// resume lets a watcher read from its cursor, if that has all events from a
// revision on.
func (h *hub) resume(c *cursor, from int64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !c.covers(from) {
		return false
	}
	c.paused = false
	if len(c.unread()) > 0 {
		c.queue()
	}
	return true
}

// delivery is what a watch stream has to do next.
type delivery struct {
	cursor   *cursor
	batch    *batch         // nil: the cursor is lost
	progress *watchResponse // responds to a progress request
	err      error          // closes the stream
}

// take returns the next delivery of an inbox, or false if there is none.
func (h *hub) take(i *inbox) (delivery, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if i.err != nil {
		return delivery{err: i.err}, true
	}
	if r := i.progress; r != nil {
		i.progress = nil
		i.wakeIfReady()
		return delivery{progress: r}, true
	}
	for len(i.ready) > 0 {
		c := i.ready[0]
		i.ready[0] = nil
		i.ready = i.ready[1:]
		c.queued = false
		d, found := h.read(c, 0)
		if found {
			i.wakeIfReady()
			return d, true
		}
	}
	return delivery{}, false
}

func (i *inbox) wakeIfReady() {
	if len(i.ready) > 0 {
		i.wake()
	}
}

// takeUntil returns a cursor's next delivery if it begins at or before a revision.
func (h *hub) takeUntil(c *cursor, revision int64) (delivery, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.read(c, revision)
}

// hasReached reports whether a cursor's feed has received all events up to a revision.
func (h *hub) hasReached(c *cursor, revision int64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !c.lost && c.feed.last >= revision
}

// read reads from a cursor that is in use. until is 0 or a revision after which
// nothing is read.
func (h *hub) read(c *cursor, until int64) (delivery, bool) {
	switch {
	case c.paused:
		return delivery{}, false
	case c.lost:
		c.paused = true
		return delivery{cursor: c}, true
	case !c.feed.cursors[c] || len(c.unread()) == 0:
		return delivery{}, false
	}
	if until > 0 && c.unread()[0].after >= until {
		return delivery{}, false
	}
	b := h.buffer.read(c)
	if len(c.unread()) > 0 {
		c.queue()
	}
	return delivery{cursor: c, batch: b}, true
}

// askProgress asks the member up to which revision it has sent all events. The response
// arrives in the inbox after these events.
func (h *hub) askProgress(i *inbox) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Contains(h.progressQueued, i) {
		h.progressQueued = append(h.progressQueued, i)
	}
	h.sendProgress()
}

// sendProgress asks for those that wait, unless a response is in flight, which
// might be older than their request.
func (h *hub) sendProgress() {
	if len(h.progressQueued) > 0 {
		h.refreshProgress()
	}
}

func (h *hub) refreshProgress() {
	if h.progressAsked || len(h.open) == 0 {
		return
	}
	h.progressAsked = true
	h.progressFor, h.progressQueued = h.progressQueued, nil
	h.send(progressRequest())
}

// header returns the newest header that the member has sent. There must be one.
func (h *hub) header() []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.timeline.newest.header
}

func (h *hub) send(r *pb.WatchRequest) {
	h.requests = append(h.requests, r)
	signal(h.queued)
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default: // it has one
	}
}

func (h *hub) fail(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range h.inboxes {
		i.err = err
		i.wake()
	}
}

func (h *hub) awaitUse(ctx context.Context) error {
	for {
		h.mu.Lock()
		needed := len(h.feeds) > 0 || len(h.creating) > 0
		h.mu.Unlock()
		if needed {
			return nil
		}
		select {
		case <-h.used:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
