// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"errors"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/backoff"
)

// maxQueuedWatchRequests is how many requests are received ahead of the sender.
const maxQueuedWatchRequests = 16

// maxWatchKeyBytes limits the key and range end of a shared watch. A member closes the
// stream of all watchers if a request exceeds its limit, which is above this one with any
// setting.
const maxWatchKeyBytes = 512 << 10

var errWatchKey = status.Errorf(codes.ResourceExhausted, "cleat: the key and range end of a watch through an agent may have at most %d bytes together", maxWatchKeyBytes)

type watchRequest struct {
	*pb.WatchRequest
	charge int
}

// watchStream is a program's stream with its watchers. Its handler does all the
// sending, so a program that does not read stops only itself.
type watchStream struct {
	proxy    *Proxy
	hub      *hub
	inbox    *inbox
	down     *call
	ctx      context.Context // ends with the stream, or with the proxy
	watchers map[int64]*watcher
	active   map[*watcher]bool // those that can still have events
	nextID   int64

	creating      *newWatcher       // waits for the member's response; later requests wait too
	history       chan historyEvent // from watchers that read history
	historySlots  chan struct{}     // holds a value for each reader that has a stream to the member
	wantsProgress bool              // the program has made a request that the hub does not know of
	askedProgress bool              // the hub owes a response
	retryProgress <-chan time.Time  // delays the next request after a response that did not hold; may be nil
	progressDelay backoff.Delay     // is reset by a response that holds
}

// watcher is one watch of a program. Only the handler of its stream uses it.
type watcher struct {
	id       int64
	key      feedKey
	fragment bool // accepts one revision in several responses
	progress bool // wants progress notifications

	timeline *timeline
	cursor   *cursor // owned by the reader of history while there is one
	next     int64   // no event or progress that it is sent leads back before this revision
	history  context.CancelFunc
}

// isPast reports whether progress at a revision would move the watcher backwards. Clients
// resume after the last progress, so they would get events twice, or from before their
// start.
func (w *watcher) isPast(revision int64) bool { return w.next > revision+1 }

// newWatcher is a watcher that the member has not confirmed.
type newWatcher struct {
	*watcher
	wantedID, start int64
	response        <-chan confirmation
}

// serveWatch shares the member's watches between programs. A program with a token
// has its own permissions, so it gets its own stream to the member.
func (p *Proxy) serveWatch(down *call) error {
	if hasToken(down.Context()) {
		return p.forwardStream(pb.Watch_Watch_FullMethodName, down)
	}
	ctx, cancel := p.streamContext(down.Context(), down)
	defer cancel(nil)
	leader := metadata.ValueFromIncomingContext(down.Context(), rpctypes.MetadataRequireLeaderKey)
	h := p.hub(len(leader) > 0 && leader[0] == rpctypes.MetadataHasLeader)
	w := &watchStream{
		progressDelay: retryDelay(),
		proxy:         p, hub: h, inbox: h.join(), down: down, ctx: ctx,
		watchers: map[int64]*watcher{}, active: map[*watcher]bool{}, history: make(chan historyEvent),
		historySlots: make(chan struct{}, maxHistoryStreams),
	}
	defer w.close()
	requests := make(chan watchRequest, maxQueuedWatchRequests)
	broken := make(chan error, 1)
	p.group.Go(func() { w.read(requests, broken) })
	return w.run(requests, broken)
}

// read receives requests until the program closes its side, which does not cancel the
// watches.
func (w *watchStream) read(requests chan<- watchRequest, broken chan<- error) {
	for {
		m, charge, err := w.down.receive()
		if err != nil {
			if !errors.Is(err, io.EOF) {
				broken <- err
			}
			return
		}
		r := new(pb.WatchRequest)
		if err := m.unmarshal(r); err != nil {
			broken <- status.Errorf(codes.Internal, "grpc: error unmarshalling request: %v", err)
			return
		}
		select {
		case requests <- watchRequest{r, charge}:
		case <-w.ctx.Done():
			return
		}
	}
}

// run is the sender.
func (w *watchStream) run(requests <-chan watchRequest, broken <-chan error) error {
	for {
		next, response := requests, (<-chan confirmation)(nil)
		if w.creating != nil {
			next, response = nil, w.creating.response
		}
		var err error
		select {
		case r := <-next:
			err = w.handle(r.WatchRequest)
			w.down.release(r.charge)
		case r := <-response:
			err = w.created(r)
		case <-w.inbox.signal:
			err = w.deliver()
		case e := <-w.history:
			err = w.deliverHistory(e)
		case <-w.retryProgress:
			w.retryProgress = nil
			w.askProgress()
		case err := <-broken:
			return err
		case <-w.ctx.Done():
			return context.Cause(w.ctx)
		}
		if err != nil {
			return err
		}
	}
}

func (w *watchStream) close() {
	if w.creating != nil {
		w.hub.detach(w.creating.cursor)
	}
	for target := range w.active {
		w.stop(target)
	}
	w.hub.leave(w.inbox)
}

func (w *watchStream) stop(target *watcher) {
	delete(w.active, target)
	if target.history != nil {
		target.history() // the reader detaches the cursor
		return
	}
	w.hub.detach(target.cursor)
}

func (w *watchStream) handle(r *pb.WatchRequest) error {
	switch {
	case r.GetCreateRequest() != nil:
		return w.create(r.GetCreateRequest())
	case r.GetCancelRequest() != nil:
		return w.cancel(r.GetCancelRequest().WatchId)
	case r.GetProgressRequest() != nil:
		w.wantsProgress = true
		w.askProgress()
	}
	return nil // etcd ignores unknown requests too
}

func (w *watchStream) create(r *pb.WatchCreateRequest) error {
	if w.proxy.namespace != "" {
		w.proxy.namespace.addToWatch(r)
	}
	target := &watcher{key: feedKeyOf(r), fragment: r.Fragment, progress: r.ProgressNotify}
	if len(r.Key)+len(r.RangeEnd) > maxWatchKeyBytes {
		return w.down.send(w.hub.refusal(errWatchKey).encode(allWatchers, nil, false))
	}
	if !w.down.memory.Take(budget.Sessions, budget.Large, target.key.size()) {
		return w.down.send(w.hub.refusal(ErrMemory).encode(allWatchers, nil, false))
	}
	cursor, response := w.hub.attach(target.key, w.inbox, target, r.StartRevision)
	target.cursor = cursor
	w.creating = &newWatcher{target, r.WatchId, r.StartRevision, response}
	return nil
}

// errDuplicateID is etcd's text.
const errDuplicateID = "mvcc: duplicate watch ID provided on the WatchStream"

// created passes the member's response on, and starts the watcher.
func (w *watchStream) created(c confirmation) error {
	target, request := w.creating.watcher, w.creating
	w.creating = nil
	if c.response.canceled {
		w.hub.detach(target.cursor)
		w.down.memory.Give(budget.Sessions, target.key.size())
		return w.down.send(c.response.encode(allWatchers, nil, false))
	}
	response := &watchResponse{header: c.current.header, created: true}
	if !w.assignID(target, request.wantedID) {
		w.hub.detach(target.cursor)
		w.down.memory.Give(budget.Sessions, target.key.size())
		response.canceled, response.cancelReason = true, errDuplicateID
		return w.down.send(response.encode(allWatchers, nil, false))
	}
	target.timeline, target.next = c.timeline, request.start
	if target.next == 0 {
		target.next = c.current.revision + 1
	}
	w.watchers[target.id], w.active[target] = target, true
	if err := w.down.send(response.encode(target.id, nil, false)); err != nil {
		return err
	}
	if !w.hub.resume(target.cursor, target.next) {
		w.readHistory(target)
	}
	return nil
}

func (w *watchStream) assignID(target *watcher, wanted int64) bool {
	if wanted == 0 {
		for w.watchers[w.nextID] != nil {
			w.nextID++
		}
		wanted = w.nextID
		w.nextID++
	}
	target.id = wanted
	return w.watchers[wanted] == nil
}

// cancel cancels a watcher. An unknown ID gets no response, as in etcd.
func (w *watchStream) cancel(id int64) error {
	target := w.watchers[id]
	if target == nil {
		return nil
	}
	delete(w.watchers, id)
	w.down.memory.Give(budget.Sessions, target.key.size())
	if w.active[target] {
		w.stop(target)
	}
	w.askProgress()
	response := &watchResponse{header: w.hub.header(), canceled: true}
	return w.down.send(response.encode(id, nil, false))
}

func (w *watchStream) deliver() error {
	d, found := w.hub.take(w.inbox)
	switch {
	case !found:
		return nil
	case d.err != nil:
		return d.err
	case d.progress != nil:
		return w.sendProgress(d.progress)
	}
	return w.deliverTo(d)
}

func (w *watchStream) deliverTo(d delivery) error {
	target := d.cursor.owner
	if !w.active[target] {
		return nil // cancelled while the batch was in flight
	}
	if d.batch == nil {
		target.next = max(target.next, d.cursor.behind+1)
		w.readHistory(target)
		return nil
	}
	if !w.down.tryPin(d.batch.watchResponse) { // the member keeps the events
		w.hub.abandon(d.cursor)
		target.next = max(target.next, d.batch.after+1)
		w.readHistory(target)
		return nil
	}
	defer w.down.unpin(d.batch.watchResponse)
	return w.sendEvents(target, d.batch.watchResponse)
}

// sendEvents sends those events of a response that the watcher has not got yet.
// A response without events is a progress notification.
func (w *watchStream) sendEvents(target *watcher, r *watchResponse) error {
	if len(r.events) == 0 {
		if !target.progress || target.isPast(r.revision) {
			return nil
		}
		target.next = r.revision + 1
		return w.down.send(r.encode(target.id, nil, false))
	}
	first := r.since(target.next)
	if first == len(r.events) {
		return nil
	}
	target.next = r.lastRevision() + 1
	if !target.fragment {
		return w.down.sendEvents(r.encode(target.id, r.fields[r.start(first):], false), r)
	}
	return r.fragments(first, maxFragmentBytes, func(events []byte, more bool) error {
		return w.down.sendEvents(r.encode(target.id, events, more), r)
	})
}

// askProgress asks the hub for the response to a progress request. As at a member,
// there is none while a watcher reads history.
func (w *watchStream) askProgress() {
	if !w.wantsProgress && len(w.active) > 0 {
		return
	}
	for target := range w.active {
		if target.history != nil {
			return
		}
	}
	if len(w.active) == 0 {
		w.wantsProgress, w.askedProgress = false, false
	}
	// With one request at a time, no response is older than the request that it belongs to.
	if w.wantsProgress && !w.askedProgress && w.retryProgress == nil {
		w.wantsProgress, w.askedProgress = false, true
		w.hub.askProgress(w.inbox)
	}
}

// answerProgress passes the hub's response on if it holds for all watchers. Otherwise
// it asks again after a delay, because a lagging member or a future start may take long.
func (w *watchStream) sendProgress(r *watchResponse) error {
	if !w.askedProgress {
		return nil
	}
	w.askedProgress = false
	defer w.askProgress()
	for target := range w.active {
		if level, err := w.advance(target, r.revision); err != nil || !level {
			w.wantsProgress, w.retryProgress = true, time.After(w.progressDelay.Next())
			return err
		}
	}
	w.progressDelay.Reset()
	for target := range w.active {
		target.next = r.revision + 1
	}
	return w.down.send(r.encode(allWatchers, nil, false))
}

// advance sends a watcher its feed's events up to a revision. It reports whether the
// watcher then has all of them, and nothing later.
func (w *watchStream) advance(target *watcher, revision int64) (level bool, err error) {
	for target.history == nil {
		reached := w.hub.hasReached(target.cursor, revision) // before the last read, or a batch may come in between
		d, found := w.hub.takeUntil(target.cursor, revision)
		if !found {
			return reached && !target.isPast(revision), nil
		}
		if err := w.deliverTo(d); err != nil {
			return false, err
		}
	}
	return false, nil
}
