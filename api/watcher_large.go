// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"sort"

	"github.com/cleatd/cleat/api/internal/admission"
	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/watch"
)

// One revision can delete millions of keys, or gigabytes of previous values. Its size is
// known only after it was read, so the sender encodes it one event at a time, and doubles its
// claim whenever the next block would exceed it. If the claim has to wait, the sender drops the
// blocks and starts again once it is granted.
//
// A revision that is too large for any claim cancels the watcher as if it were compacted. Clients
// recover from that by listing the keys again; after any other error they would retry forever.

// A revision of up to ordinaryRevisionBytes, or ordinaryRevisionRequests times the largest request,
// is sent even if no claim covers it in full. Such a claim takes half of the pool, so only one
// is granted at a time.
const (
	ordinaryRevisionBytes    = 8 << 20
	ordinaryRevisionRequests = 4
)

var errRevisionTooLarge = errors.New("cleat: the events of one revision exceed this member's memory for events: list the keys again, or raise memory-bytes")

// encodeLarge is encodeBatch for the first revision of the events. It puts the others back.
func (w *watchStream) encodeLarge(target *watcher, events []*watch.Event, fragmentLimit int) ([]wire.Buffers, error) {
	rev := events[0].Revision
	n := sort.Search(len(events), func(i int) bool { return events[i].Revision > rev })
	blocks := &wire.EventBlocks{Limit: fragmentLimit}
	granted, err := w.fillBlocks(blocks, target, events[:n])
	if err == nil && !granted {
		target.cursor.PutBack(events)
		return nil, nil
	}
	target.largeBytes = 0
	if n < len(events) {
		target.cursor.PutBack(events[n:])
	}
	if err != nil || blocks.Empty() {
		w.dropClaim()
		return nil, err
	}
	responses := w.server.encode.WatchBlocks(target.id, rev, blocks)
	w.sent, w.claim = admission.Attach(w.claim, responses[len(responses)-1]), nil
	return responses, nil
}

// fillBlocks adds the events of one revision, and makes the stream's claim cover them.
func (w *watchStream) fillBlocks(blocks *wire.EventBlocks, target *watcher, events []*watch.Event) (granted bool, err error) {
	most := w.server.admission.MostClaimed(&w.stream.Caller)
	ordinary := max(ordinaryRevisionBytes, ordinaryRevisionRequests*min(w.server.limits.Load().MaxRequestBytes, w.server.admission.LargestRequest()))
	encoded, size, claimed := 0, 0, 0 // size includes the unused ends of the blocks
	for c, err := range target.changes(w.server.machine.Store(), events) {
		if err = cmp.Or(err, w.stream.ctx.Err()); err != nil { // a million previous values take seconds
			return false, err
		}
		encoded, size = encoded+c.Size(), size+blocks.Growth(c)
		if size > most && encoded > ordinary {
			_ = w.server.admission.Refusal(admission.ErrTooLarge) // only to count and log it
			return false, errors.Join(errRevisionTooLarge, &watch.CompactedError{Revision: events[0].Revision + 1})
		}
		if size > claimed {
			claimed = max(2*size, target.largeBytes)
			if target.largeBytes = claimed; !w.claimFor(target, claimed) {
				return false, nil
			}
		}
		blocks.Add(c)
	}
	return size == 0 || w.claimFor(target, size), nil
}

// changes yields the events of one revision as the watcher receives them.
func (w *watcher) changes(store *kv.Store, events []*watch.Event) iter.Seq2[wire.Event, error] {
	rev, keys := events[0].Revision, keyrange.Of(w.keys.Key, w.keys.End)
	return func(yield func(wire.Event, error) bool) {
		for e := range eventsOfRevision(store, events) {
			c := wire.Event{Event: e}
			var err error
			switch {
			case e.Record == nil && rev < store.Compacted():
				err = &watch.CompactedError{Revision: store.Compacted()}
			case e.Record == nil:
				err = fmt.Errorf("revision %d is unreadable", rev)
			case w.ignores(e) || !keys.Contains(e.Record.Key()):
				continue
			case w.prevKV && (e.Delete || e.Record.CreateRevision() != rev): // as in watch.Event.Previous
				if c.PrevKV, err = store.Previous(e.Record.Key(), rev); errors.Is(err, kv.ErrCompacted) {
					err = nil
				}
			}
			if !yield(c, err) {
				return
			}
		}
	}
}

// eventsOfRevision reads the events from the store if the hub has left them there. An event
// without a record reports that this has failed.
func eventsOfRevision(store *kv.Store, events []*watch.Event) iter.Seq[kv.Event] {
	if events[0].Record == nil {
		if all := store.LargeRevision(events[0].Revision); all != nil {
			return all
		}
	}
	return func(yield func(kv.Event) bool) {
		for _, e := range events {
			if !yield(e.Event) {
				return
			}
		}
	}
}
