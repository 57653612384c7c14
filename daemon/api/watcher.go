// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"errors"
	"fmt"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/watch"
)

// watcher is one watch of a stream. Only the sender accesses it.
type watcher struct {
	id       int64
	cursor   *watch.Cursor // nil after a compaction removed events that it had not sent
	permit   permit        // also stores the watched range
	prevKV   bool          // wants the previous value of changed keys
	fragment bool          // accepts one revision in several responses
	progress bool          // wants progress notifications
	idle     bool          // was sent nothing since the last tick
	noPut    bool
	noDelete bool

	large revisionSize // the most that any attempt has read of the watcher's next revision; see encodeLarge
}

// etcd's error texts.
var (
	errEmptyRange  = errors.New("mvcc: watcher range is empty")
	errDuplicateID = errors.New("mvcc: duplicate watch ID provided on the WatchStream")
)

// invalidWatchID stands for a watcher that was not created, and for all
// watchers of a stream.
const invalidWatchID = -1

func (w *watchStream) create(r *pb.WatchCreateRequest) error {
	revision := w.server.revision()
	created, err := w.newWatcher(r)
	w.server.recorder.recordAccess(w.stream.restarted(), "Watch", r, err)
	if err != nil {
		return w.send(&pb.WatchResponse{
			Header: w.server.encode.Header(revision), WatchId: invalidWatchID,
			Created: true, Canceled: true, CancelReason: err.Error(),
		})
	}
	// The cursor exists before the response is sent, so that a compaction in
	// between does not cancel it.
	created.cursor = w.group.Watch(rangeOf(r), r.StartRevision)
	if r.StartRevision == 0 {
		revision = created.cursor.Start() - 1
	}
	w.watchers[created.id], created.cursor.ID = created, created.id
	if created.progress && w.ticker == nil {
		w.resetProgressTicker()
	}
	return w.send(&pb.WatchResponse{Header: w.server.encode.Header(revision), WatchId: created.id, Created: true})
}

func rangeOf(r *pb.WatchCreateRequest) kv.Range {
	if len(r.Key) == 0 {
		r.Key = []byte{0} // the smallest key
	}
	return kv.Range{Key: r.Key, End: r.RangeEnd}
}

// newWatcher checks a request in etcd's order, and assigns the watcher's ID.
func (w *watchStream) newWatcher(r *pb.WatchCreateRequest) (_ *watcher, err error) {
	keys := rangeOf(r)
	openEnded := len(keys.End) == 1 && keys.End[0] == 0
	if r.StartRevision < 0 {
		return nil, rpctypes.ErrCompacted
	}
	created := &watcher{
		permit: permit{holder: w.holder, reads: keys},
		prevKV: r.PrevKv, fragment: r.Fragment, progress: r.ProgressNotify, idle: true,
	}
	if err := w.stream.grant(w.stream.ctx, &created.permit); err != nil {
		return nil, clientError(w.server.log, "Watch", err) // etcd sends the text of the client error
	}
	w.holder = created.permit.holder
	defer func() {
		if err != nil {
			w.server.permits.remove(&created.permit)
		}
	}()
	if len(keys.End) > 0 && !openEnded && bytes.Compare(keys.Key, keys.End) >= 0 {
		return nil, errEmptyRange
	}
	id := r.WatchId
	if id != 0 && w.watchers[id] != nil {
		return nil, errDuplicateID
	}
	if err := w.reserveWatcher(created.bytes()); err != nil {
		return nil, err
	}
	if id == 0 {
		for w.watchers[w.nextID] != nil {
			w.nextID++
		}
		id = w.nextID
		w.nextID++
	}
	created.id = id
	for _, f := range r.Filters {
		created.noPut = created.noPut || f == pb.WatchCreateRequest_NOPUT
		created.noDelete = created.noDelete || f == pb.WatchCreateRequest_NODELETE
	}
	return created, nil
}

// bytes returns the watcher's part of the stream's holding. The hub's index copies the key.
func (w *watcher) bytes() int64 {
	return int64(admission.WatcherBytes + 2*len(w.permit.reads.Key) + len(w.permit.reads.End))
}

// active returns the watcher of a cursor, if it can still have events.
func (w *watchStream) active(c *watch.Cursor) *watcher {
	if c != nil && w.watchers[c.ID] != nil && w.watchers[c.ID].cursor == c {
		return w.watchers[c.ID]
	}
	return nil
}

func (w *watchStream) reserveWatcher(bytes int64) error {
	if len(w.watchers) < w.slots {
		return w.stream.held.Grow(bytes)
	}
	err := w.stream.held.Grow(bytes + admission.WatcherSlotBytes)
	if err == nil {
		w.slots++
	}
	return err
}

func (w *watchStream) remove(target *watcher) {
	if target == w.claimant {
		w.dropClaim()
	}
	delete(w.watchers, target.id)
	w.stream.held.Shrink(target.bytes())
	w.server.permits.remove(&target.permit)
	if target.cursor != nil {
		target.cursor.Close()
	}
}

// cancel removes a watcher. An unknown ID gets no response, as in etcd.
func (w *watchStream) cancel(id int64) error {
	cancelled := w.watchers[id]
	if cancelled == nil {
		return nil
	}
	w.remove(cancelled)
	return w.send(&pb.WatchResponse{Header: w.server.encode.Header(w.server.revision()), WatchId: id, Canceled: true})
}

// checkPermits cancels the watchers that the current rules do not allow.
func (w *watchStream) checkPermits() error {
	w.server.permits.refresh()
	select {
	case <-w.revoked:
		return w.cancelRevoked()
	default:
		return nil
	}
}

// cancelRevoked cancels the watchers whose permits were revoked. The header has
// no revision, because a client could take it for progress.
func (w *watchStream) cancelRevoked() error {
	for _, target := range w.watchers {
		if target.cursor == nil || !target.permit.revoked.Load() {
			continue
		}
		w.remove(target)
		err := w.send(&pb.WatchResponse{
			Header: w.server.encode.Header(0), WatchId: target.id,
			Canceled: true, CancelReason: rpctypes.ErrGRPCPermissionDenied.Error(),
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// deliver sends the group's next batch, if there is one. The group stays ready
// while it has more, so requests are handled in between.
func (w *watchStream) deliver() error {
	d, responses, ready := w.take()
	if !ready {
		return nil
	}
	defer func() {
		for _, unsent := range responses {
			mem.BufferSlice(unsent).Free()
		}
	}()
	if err := w.checkPermits(); err != nil { // after Take: the rules are at least as new as the events
		return err
	}
	if d.Cursor == nil {
		return w.send(w.server.encode.Watch(invalidWatchID, d.Revision, nil, false))
	}
	target := w.active(d.Cursor)
	if target == nil {
		return nil // canceled while the batch was on its way
	}
	if d.Err != nil {
		return w.end(target, d.Err)
	}
	for len(responses) > 0 {
		next := responses[0]
		responses, target.idle = responses[1:], false
		if err := w.send(next); err != nil {
			return err
		}
	}
	return nil
}

// take returns the next delivery with responses in place of its events. No claim covers a
// batch until it is encoded, so only a few streams at a time may take a large one. The others
// are served in turn by user, administrators too: the limit protects memory.
func (w *watchStream) take() (d watch.Delivery, responses []wire.Buffers, ready bool) {
	turns := w.server.batchReads
	if turns.TryAcquire(1) {
		defer turns.Release(1)
	} else if !w.group.NextFits(wire.MaxCopiedBytes) {
		if turns.Acquire(w.stream.ctx, w.stream.FairClient(), 1) != nil { // no holder waits for a client
			return d, nil, false // the stream was canceled
		}
		defer turns.Release(1)
	}
	d, ready = w.group.Take()
	claim, claimant := w.claim, w.claimant
	if target := w.active(d.Cursor); target != nil && len(d.Events) > 0 {
		responses, d.Err = w.encodeBatch(target, d.Batch)
	}
	if claim != nil && claim == w.claim && d.Cursor == claimant.cursor { // its batch needs none after all
		w.dropClaim()
	}
	d.Events = nil
	return d, responses, ready
}

// encodeBatch returns one response, or its fragments. It puts the events back if there is
// no memory for them. It also puts back those that no longer fit with the previous values,
// which the limit of a batch does not count.
func (w *watchStream) encodeBatch(target *watcher, b watch.Batch) (responses []wire.Buffers, err error) {
	limit := w.server.limits.Load().MaxRequestBytes + grpcOverheadBytes
	changes, n, err := target.selectEvents(b.Events, limit)
	if err != nil {
		return nil, err
	}
	if n == 0 {
		return w.encodeLarge(target, b.Events, target.fragmentLimit(limit))
	}
	size := wire.MaxWatchHeadBytes
	for _, c := range changes {
		size += c.Size()
	}
	if size > wire.MaxCopiedBytes && !w.claimFor(target, size) {
		target.cursor.PutBack(b.Events)
		return nil, nil
	}
	if n < len(b.Events) {
		b.Revision = b.Events[n-1].Revision
		target.cursor.PutBack(b.Events[n:])
	}
	if len(changes) == 0 {
		return nil, nil
	}
	for piece, more := range wire.Fragments(changes, target.fragmentLimit(limit)) {
		responses = append(responses, w.server.encode.Watch(target.id, b.Revision, piece, more))
	}
	if size > wire.MaxCopiedBytes {
		w.sent, w.claim = admission.Attach(w.claim, responses...), nil
	} else {
		w.sent = w.backlog.Add(&w.stream.Caller, responses[len(responses)-1])
	}
	return responses, nil
}

// claimFor replaces the stream's claim by one for a response of the watcher.
func (w *watchStream) claimFor(target *watcher, size int) (granted bool) {
	w.claimant = target
	w.claim, granted = w.server.admission.Claim(&w.stream.Caller, size, w.claim)
	return granted
}

// selectEvents returns the events that the watcher wants. It stops between two revisions
// once they reach the size limit, and before a revision that is left to encodeLarge. n is
// the number of events it has gone through.
func (w *watcher) selectEvents(events []*watch.Event, limit int) (out []wire.Event, n int, err error) {
	out = make([]wire.Event, 0, len(events))
	size, selected := 0, 0 // selected is the length of out before the revision that begins at n
	for i, e := range events {
		if e.Revision != events[n].Revision {
			n, selected = i, len(out)
			if size >= limit {
				return out, n, nil
			}
		}
		if e.Record == nil || size >= 2*limit {
			return out[:selected], n, nil
		}
		if w.ignores(e.Event) {
			continue
		}
		c := wire.Event{Event: e.Event}
		if w.prevKV {
			c.PrevKV, err = e.Previous()
			if err != nil {
				return nil, 0, err
			}
		}
		out, size = append(out, c), size+c.Size()
	}
	return out, len(events), nil
}

func (w *watcher) fragmentLimit(limit int) int {
	if !w.fragment {
		return math.MaxInt
	}
	return limit
}

func (w *watcher) ignores(e kv.Event) bool { return e.Delete && w.noDelete || !e.Delete && w.noPut }

// end cancels a watcher whose next events were compacted. Its ID stays in use
// until the client cancels it. Any other reason closes the stream.
func (w *watchStream) end(target *watcher, reason error) error {
	var compacted *watch.CompactedError
	if !errors.As(reason, &compacted) {
		return fmt.Errorf("watcher failed: %w", reason)
	}
	w.server.permits.remove(&target.permit)
	target.cursor.Close()
	target.cursor = nil
	response := &pb.WatchResponse{Header: w.server.encode.Header(0), WatchId: target.id, Canceled: true, CompactRevision: compacted.Revision}
	if errors.Is(reason, errRevisionTooLarge) {
		response.CancelReason = errRevisionTooLarge.Error()
	}
	return w.send(response)
}

// sendProgress notifies the watchers that want it, are up to date, and were
// sent nothing since the last tick.
func (w *watchStream) sendProgress() error {
	for _, target := range w.watchers {
		if target.cursor == nil || !target.progress {
			continue
		}
		revision, synced := target.cursor.Progress()
		if target.idle && synced {
			if err := w.send(w.server.encode.Watch(target.id, revision, nil, false)); err != nil {
				return err
			}
		}
		target.idle = true
	}
	return nil
}
