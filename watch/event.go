// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"errors"
	"fmt"
	"sync"
	"weak"

	"github.com/cleatd/cleat/kv"
)

// Event is one change of one key. Cursors share it, so it must not be changed.
type Event struct {
	kv.Event
	Revision int64

	source Source
	refs   int // number of cursors with the event pending; guarded by Hub.mu

	reading  sync.Mutex              // serializes reads of the previous record
	previous weak.Pointer[kv.Record] // guarded by reading
}

// eventOverhead is the approximate memory of an event beside its record.
const eventOverhead = 160

func (e *Event) size() int { return len(e.Record) + eventOverhead }

// Previous returns the record that the event replaced. It is nil if there was
// none or if it is compacted. Concurrent callers share one read. It may be
// called concurrently and returns the store's errors.
//
// The record is held by a weak pointer only: the event may be pending for a
// watcher that never takes it, and the previous record may be large even if the
// event is small.
func (e *Event) Previous() (kv.Record, error) {
	if !e.Delete && e.Record.CreateRevision() == e.Revision {
		return nil, nil
	}
	e.reading.Lock()
	defer e.reading.Unlock()
	if found := e.previous.Value(); found != nil {
		return *found, nil
	}
	r, err := e.readPrevious()
	if err != nil && !errors.Is(err, kv.ErrCompacted) {
		return nil, fmt.Errorf("read what revision %d replaced: %w", e.Revision, err)
	}
	e.previous = weak.Make(&r)
	return r, nil
}

// previousSource is a Source that reads previous records without counting them as clients' ranges.
type previousSource interface {
	Previous(key []byte, rev int64) (kv.Record, error)
}

var _ previousSource = (*kv.Store)(nil)

func (e *Event) readPrevious() (kv.Record, error) {
	if source, ok := e.source.(previousSource); ok {
		return source.Previous(e.Record.Key(), e.Revision)
	}
	result, err := e.source.Range(kv.Range{Key: e.Record.Key()}, kv.ReadOptions{Revision: e.Revision - 1})
	if err != nil || len(result.Records) == 0 {
		return nil, err
	}
	return result.Records[0], nil
}

// Batch is a batch of events for one cursor.
type Batch struct {
	Events []*Event
	// Revision is the revision up to which the cursor has received all events
	// of its range, including this batch.
	Revision int64
}

// newEvents converts events that were read from the history.
func newEvents(source Source, read []kv.Event) []*Event {
	block := make([]Event, len(read))
	events := make([]*Event, len(read))
	for i, e := range read {
		block[i].Event, block[i].Revision, block[i].source = e, e.Record.ModRevision(), source
		events[i] = &block[i]
	}
	return events
}
