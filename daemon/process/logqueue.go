// SPDX-License-Identifier: Apache-2.0

package process

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

// A [LogQueue] keeps a stalled or closed log destination from stopping the process.
//
// Only the queue's goroutine calls the destination. A caller waits briefly for its record,
// so that a healthy log has the last lines before a crash. After one such wait has timed
// out, nobody waits until the queue is empty again. Records that do not fit into the queue
// are dropped, and a later record has their number.
//
// Package daemon puts the queue in front of the logger that it is given.

const (
	maxBytes     = 1 << 20 // of the queued records; the one that exceeds it is the last
	recordBytes  = 512     // what a record takes beside its texts
	writeTimeout = 50 * time.Millisecond
	flushTimeout = 500 * time.Millisecond
)

// LogQueue queues records for another handler. It is safe for concurrent use.
type LogQueue struct {
	to slog.Handler
	*queue
}

type queue struct {
	root    slog.Handler // gets the reports of dropped records
	dropped atomic.Uint64

	mu      sync.Mutex // guards the fields below
	entries []*entry   // the first is being written; the goroutine runs while there are any
	bytes   int
	stalled bool
}

type entry struct {
	to           slog.Handler
	record       slog.Record
	bytes        int
	droppedAfter int           // under queue.mu
	written      chan struct{} // closed when the destination has returned
}

// NewLogQueue returns a queue in front of to, or to itself if it is one.
func NewLogQueue(to slog.Handler) *LogQueue {
	if h, ok := to.(*LogQueue); ok {
		return h
	}
	return &LogQueue{to, &queue{root: to}}
}

// Enabled implements slog.Handler.
func (h *LogQueue) Enabled(ctx context.Context, l slog.Level) bool { return h.to.Enabled(ctx, l) }

// WithAttrs implements slog.Handler.
func (h *LogQueue) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &LogQueue{h.to.WithAttrs(attrs), h.queue}
}

// WithGroup implements slog.Handler.
func (h *LogQueue) WithGroup(name string) slog.Handler {
	return &LogQueue{h.to.WithGroup(name), h.queue}
}

// Handle implements slog.Handler. It never fails.
func (h *LogQueue) Handle(_ context.Context, r slog.Record) error {
	e := &entry{to: h.to, record: slog.NewRecord(r.Time, r.Level, r.Message, r.PC), bytes: recordBytes + len(r.Message), written: make(chan struct{})}
	r.Attrs(func(a slog.Attr) bool {
		e.record.AddAttrs(e.detach(a))
		return true
	})
	if h.add(e) && !e.await(writeTimeout) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.stalled = len(h.entries) > 0
	}
	return nil
}

// Dropped returns the number of records that did not fit or that the destination refused.
func (q *queue) Dropped() uint64 { return q.dropped.Load() }

// Flush waits until the queued records are written, or gives up after half a second.
func (q *queue) Flush() {
	deadline := time.Now().Add(flushTimeout)
	for e := q.last(); e != nil && e.await(time.Until(deadline)) && time.Now().Before(deadline); {
		e = q.last()
	}
}

func (q *queue) last() *entry {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.entries) == 0 {
		return nil
	}
	return q.entries[len(q.entries)-1]
}

// add queues or drops an entry, and reports whether its caller should wait for it.
func (q *queue) add(e *entry) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.bytes > maxBytes {
		q.entries[len(q.entries)-1].droppedAfter++
		q.dropped.Add(1)
		return false
	}
	q.entries, q.bytes = append(q.entries, e), q.bytes+e.bytes
	if len(q.entries) == 1 {
		go q.write(e) // nobody waits for it: the destination may never return
	}
	return !q.stalled
}

func (q *queue) write(e *entry) {
	for e != nil {
		if err := e.to.Handle(context.Background(), e.record); err != nil {
			q.dropped.Add(1)
		}
		written := e.written
		e = q.next()
		close(written)
	}
}

// next removes the first entry and returns the one after it, or nil. A report of the
// records that were dropped between the two takes the place of the first.
func (q *queue) next() *entry {
	q.mu.Lock()
	defer q.mu.Unlock()
	first := q.entries[0]
	if first.droppedAfter > 0 {
		report := slog.NewRecord(time.Now(), slog.LevelError, "log messages dropped: the log was not read fast enough", 0)
		report.AddAttrs(slog.Int("count", first.droppedAfter))
		q.entries[0] = &entry{to: q.root, record: report, bytes: first.bytes, written: make(chan struct{})}
		return q.entries[0]
	}
	q.entries[0], q.entries, q.bytes = nil, q.entries[1:], q.bytes-first.bytes
	if len(q.entries) == 0 {
		q.stalled = false
		return nil
	}
	return q.entries[0]
}

// detach formats the values that the caller may change after its call, and counts the bytes.
func (e *entry) detach(a slog.Attr) slog.Attr {
	a.Value = a.Value.Resolve()
	switch a.Value.Kind() {
	case slog.KindGroup:
		var members []slog.Attr
		for _, m := range a.Value.Group() {
			members = append(members, e.detach(m))
		}
		a.Value = slog.GroupValue(members...)
	case slog.KindAny:
		if b, ok := a.Value.Any().([]byte); ok {
			a.Value = slog.StringValue(string(b))
		} else if a.Value.Any() != nil {
			a.Value = slog.StringValue(fmt.Sprintf("%+v", a.Value.Any()))
		}
	}
	if a.Value.Kind() == slog.KindString {
		e.bytes += len(a.Value.String())
	}
	return a
}

func (e *entry) await(timeout time.Duration) (written bool) {
	t := time.NewTimer(timeout)
	defer t.Stop()
	select {
	case <-e.written:
		return true
	case <-t.C:
		return false
	}
}
