// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"container/list"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// feedKey is what watchers have in common if they share a watch of the member:
// they get the same events with the same content.
type feedKey struct {
	key, end        string
	prevKV          bool
	noPut, noDelete bool
}

func feedKeyOf(r *pb.WatchCreateRequest) feedKey {
	k := feedKey{key: string(r.Key), end: string(r.RangeEnd), prevKV: r.PrevKv}
	for _, f := range r.Filters {
		k.noPut = k.noPut || f == pb.WatchCreateRequest_NOPUT
		k.noDelete = k.noDelete || f == pb.WatchCreateRequest_NODELETE
	}
	return k
}

// size is about the memory of a watcher with this key, which its feed may have a copy of.
func (k feedKey) size() int64 { return watcherBytes + 2*int64(len(k.key)+len(k.end)) }

// create returns the request for a watch of the member. Revision 0 means from now
// on.
func (k feedKey) create(start int64, progress bool) *pb.WatchRequest {
	r := &pb.WatchCreateRequest{
		Key: []byte(k.key), RangeEnd: []byte(k.end), StartRevision: start, PrevKv: k.prevKV, ProgressNotify: progress,
	}
	if k.noPut {
		r.Filters = append(r.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if k.noDelete {
		r.Filters = append(r.Filters, pb.WatchCreateRequest_NODELETE)
	}
	return createRequest(r)
}

// feed is one watch of the member, for one or more cursors. It is removed with its
// last cursor, and never used again. The hub's lock guards all of it.
type feed struct {
	key     feedKey
	cursors map[*cursor]bool
	// batches are the responses that some cursor has not read, oldest first.
	// The first one has the number firstBatch.
	batches    []*batch
	firstBatch int64

	started bool  // last is known
	last    int64 // all events up to this revision have been received
	open    bool  // the member has a watch for it on the current stream
	id      int64 // of this watch
}

// batch is a response with events, or a progress notification.
type batch struct {
	*watchResponse
	feed   *feed
	after  int64 // the feed's last revision before it
	unread int   // number of cursors that have not read it
	place  *list.Element
}

// cursor is a watcher's position in a feed.
type cursor struct {
	feed  *feed
	inbox *inbox
	owner *watcher

	// The hub's lock guards the fields below.
	next   int64 // number of the batch to read next
	from   int64 // all events from this revision on come through the cursor; 0: not known yet
	paused bool  // the watcher reads elsewhere
	queued bool  // in the inbox
	// lost: batches were dropped that the cursor had not read. The watcher has
	// all events up to the revision behind.
	lost   bool
	behind int64
}

// inbox collects what a watch stream has to send. The hub's lock guards all but
// the channel.
type inbox struct {
	signal   chan struct{} // holds a value if something may be there
	ready    []*cursor
	progress *watchResponse // responds to a progress request
	err      error          // closes the stream
}

func newInbox() *inbox { return &inbox{signal: make(chan struct{}, 1)} }

func (i *inbox) wake() { signal(i.signal) }

// queue tells the watcher that its cursor has something.
func (c *cursor) queue() {
	if c.paused || c.queued {
		return
	}
	c.queued = true
	c.inbox.ready = append(c.inbox.ready, c)
	c.inbox.wake()
}

func (c *cursor) unread() []*batch { return c.feed.batches[c.next-c.feed.firstBatch:] }

func (f *feed) attach(c *cursor) {
	c.feed, c.next, c.paused = f, f.firstBatch+int64(len(f.batches)), true
	if f.started {
		c.from = f.last + 1
	}
	f.cursors[c] = true
}

// start notes that the feed has all events after a revision.
func (f *feed) start(revision int64) {
	f.started, f.last = true, revision
	for c := range f.cursors {
		c.from = revision + 1
	}
}

// buffer holds the batches of all feeds, oldest first, up to a limit.
type buffer struct {
	batches list.List
	bytes   int
	limit   int
	budget  *Budget // may lower the limit
}

// add appends a response to a feed. If there is too much to keep, it evicts the oldest
// batches of any feed: their cursors have not read for long. It returns the feeds that have
// lost cursors.
func (b *buffer) add(f *feed, r *watchResponse) (shortened []*feed) {
	added := &batch{watchResponse: r, feed: f, after: f.last, unread: len(f.cursors)}
	f.last = max(f.last, r.lastRevision())
	if len(r.events) == 0 {
		f.last = max(f.last, r.revision)
	}
	f.batches = append(f.batches, added)
	added.place = b.batches.PushBack(added)
	b.bytes += r.size()
	for c := range f.cursors {
		c.queue()
	}
	b.release(f)
	for limit := min(b.limit, b.budget.cacheBytes()); b.bytes > limit; {
		oldest := b.batches.Front().Value.(*batch).feed
		b.dropFirst(oldest)
		shortened = append(shortened, oldest)
	}
	return shortened
}

// release frees the first batches of a feed that all cursors have read.
func (b *buffer) release(f *feed) {
	for len(f.batches) > 0 && f.batches[0].unread == 0 {
		first := f.batches[0]
		b.batches.Remove(first.place)
		b.bytes -= first.size()
		f.batches[0] = nil
		f.batches = f.batches[1:]
		f.firstBatch++
	}
}

// read returns the cursor's next batch. There must be one.
func (b *buffer) read(c *cursor) *batch {
	next := c.unread()[0]
	c.next++
	next.unread--
	b.release(c.feed)
	return next
}

// dropFirst takes a feed's first batch from the cursors that have not read it.
func (b *buffer) dropFirst(f *feed) {
	first := f.firstBatch // it moves when the last of them is lost
	for c := range f.cursors {
		if c.next == first {
			b.lose(c)
		}
	}
}

// lose invalidates a cursor. Its watcher has to ask the member for what
// follows.
func (b *buffer) lose(c *cursor) {
	behind := c.feed.last
	if unread := c.unread(); len(unread) > 0 {
		behind = unread[0].after
	}
	b.detach(c)
	c.lost, c.behind = true, behind
	c.queue()
}

func (b *buffer) detach(c *cursor) {
	if !c.feed.cursors[c] {
		return
	}
	for _, left := range c.unread() {
		left.unread--
	}
	delete(c.feed.cursors, c)
	b.release(c.feed)
}
