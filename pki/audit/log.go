// SPDX-License-Identifier: Apache-2.0

// Package audit is the CA's audit log: the record of every certificate, token and
// key that was given, refused or revoked.
//
// An event is logged by the member at which it happened, and stored in the
// replicated ledger, where every member can read it:
//
//	Record ── slog
//	   └───── queue ── Run, in batches ── ledger
//
// The invariant: storing an event never delays or fails the act that it is about,
// and what is stored is bounded, however many events unauthenticated clients cause.
// Each member has three ring buffers, one for certificates, one for refusals and one
// for administration, so that frequent events do not push out rare ones:
//
//	<member> "/" <ring> "/" <sequence modulo the ring's size>  ->  Event, in JSON
//
// Package pki creates the events and provides its ledger; daemon/adminserver shows them.
package audit

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/hexid"
)

const (
	format = 1
	// retention is how long an event is stored if no newer one overwrites it.
	retention = 90 * 24 * time.Hour

	maxBatch = 100
	// maxQueue bounds the events that wait for the ledger. The oldest are dropped
	// first; the member's own log has them.
	maxQueue = 2000

	firstRetry   = time.Second
	lastRetry    = time.Minute
	flushTimeout = 500 * time.Millisecond // for the last batch, when Run returns
)

// Ledger stores events for the whole cluster.
type Ledger interface {
	// Write stores all entries or none. After an error it may have stored them.
	Write(context.Context, []Entry) error
	// Read returns the values of the entries whose keys begin with prefix.
	Read(ctx context.Context, prefix string) ([][]byte, error)
}

// Entry is one stored event.
type Entry struct {
	Key     string
	Value   []byte
	Expires time.Time
}

// Log is a member's side of the audit log. It is safe for concurrent use.
type Log struct {
	ledger   Ledger
	member   uint64
	log      *slog.Logger
	queued   chan struct{} // holds a token while Run has something to write
	refusals refusals

	mu      sync.Mutex
	queue   []Event // under mu
	dropped int     // under mu: events that a full queue lost since the last write

	writing chan struct{}     // a lock, held during a write, that a canceled caller does not wait for
	next    map[string]uint64 // under writing: the next sequence of each ring; nil until read from the ledger
}

// New returns a member's audit log. Run must be called for it to be written.
func New(l Ledger, member uint64, log *slog.Logger) *Log {
	return &Log{ledger: l, member: member, log: log, queued: make(chan struct{}, 1), writing: make(chan struct{}, 1)}
}

// Record logs an event and queues it for the ledger.
func (l *Log) Record(ctx context.Context, e Event) {
	e = l.complete(e)
	l.print(ctx, e)
	l.enqueue(e)
}

// Store queues an event that the caller has already logged.
func (l *Log) Store(e Event) { l.enqueue(l.complete(e)) }

// complete fills in the time and the member, and cuts texts to their maximum.
func (l *Log) complete(e Event) Event {
	if e.Time.IsZero() {
		e.Time = time.Now()
	}
	e.Time, e.Member = e.Time.UTC(), l.member
	e.truncate()
	return e
}

func (l *Log) print(ctx context.Context, e Event, more ...slog.Attr) {
	level := slog.LevelInfo
	if e.Kind == Refuse {
		level = slog.LevelWarn
	}
	l.log.LogAttrs(ctx, level, e.Message, append(e.attributes(), more...)...)
}

func (l *Log) enqueue(e Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.queue) >= maxQueue {
		l.queue = l.queue[1:]
		l.dropped++
	}
	l.queue = append(l.queue, e)
	l.wake()
}

func (l *Log) wake() {
	select {
	case l.queued <- struct{}{}:
	default: // Run has yet to take the last token
	}
}

// Run writes queued events, and once a minute the number of further refusals,
// until ctx is done. It returns nil.
func (l *Log) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		for range backoff.Ticks(ctx, refusalInterval) {
			l.summarizeRefusals(ctx)
		}
	})
	retry := backoff.Delay{Min: firstRetry, Max: lastRetry}
	for {
		select {
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), flushTimeout)
			defer cancel()
			_ = l.flush(last) // the member's own log has them
			return nil
		case <-l.queued:
		}
		err := l.flush(ctx)
		if err == nil {
			retry.Reset()
			continue
		}
		l.wake()
		delay := retry.Next()
		if ctx.Err() == nil {
			l.log.Debug("audit events not written; retrying", "cause", err, "retry_in", delay)
		}
		_ = backoff.Sleep(ctx, delay) // the next round checks ctx
	}
}

// flush writes the whole queue. A batch whose write failed keeps its sequence
// numbers, so that writing it again overwrites what may have been stored.
func (l *Log) flush(ctx context.Context) error {
	select {
	case l.writing <- struct{}{}:
		defer func() { <-l.writing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for {
		batch, dropped := l.batch()
		if len(batch) == 0 {
			return nil
		}
		if err := l.readSequences(ctx); err != nil {
			return err
		}
		entries := make([]Entry, len(batch))
		next := map[string]uint64{}
		for i, e := range batch {
			r := e.Kind.ring()
			e.Sequence = max(l.next[r.name], next[r.name])
			next[r.name] = e.Sequence + 1
			entries[i] = encode(e, r)
		}
		if err := l.ledger.Write(ctx, entries); err != nil {
			return fmt.Errorf("write %d audit events: %w", len(batch), err)
		}
		maps.Copy(l.next, next)
		l.written(len(batch), dropped)
	}
}

// batch returns the oldest events of the queue, and how many were dropped before.
func (l *Log) batch() ([]Event, int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.queue[:min(len(l.queue), maxBatch)]), l.dropped
}

// written removes a batch from the queue. A full queue may have dropped a part of
// the batch during the write; dropped is the count from before it.
func (l *Log) written(n, dropped int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue = l.queue[max(n-(l.dropped-dropped), 0):]
	if dropped > 0 {
		l.log.Warn("audit events dropped: ledger unavailable", "count", dropped)
		l.dropped -= dropped
	}
}

// readSequences finds, once, where this member's rings continue.
func (l *Log) readSequences(ctx context.Context) error {
	if l.next != nil {
		return nil
	}
	values, err := l.ledger.Read(ctx, hexid.Padded(l.member)+"/")
	if err != nil {
		return fmt.Errorf("read this member's audit events: %w", err)
	}
	l.next = map[string]uint64{}
	for _, value := range values {
		e := decode(value)
		name := e.Kind.ring().name
		l.next[name] = max(l.next[name], e.Sequence+1)
	}
	return nil
}

// Events returns the events of all members since then, oldest first. Its error is
// the ledger's.
func (l *Log) Events(ctx context.Context, since time.Time) ([]Event, error) {
	if err := l.flush(ctx); err != nil {
		return nil, err
	}
	values, err := l.ledger.Read(ctx, "")
	if err != nil {
		return nil, err
	}
	var out []Event
	for _, value := range values {
		if e := decode(value); !e.Time.Before(since) {
			out = append(out, e)
		}
	}
	slices.SortStableFunc(out, func(a, b Event) int {
		return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Member, b.Member), cmp.Compare(a.Sequence, b.Sequence))
	})
	return out, nil
}

// record is the stored form of an event.
type record struct {
	Format int `json:"format"`
	Event
}

func encode(e Event, r ring) Entry {
	value, err := json.Marshal(record{format, e})
	if err != nil {
		panic(fmt.Sprintf("audit: encode an event: %v", err)) // JSON can encode all of its fields
	}
	return Entry{
		Key:   fmt.Sprintf("%s/%s/%04d", hexid.Padded(e.Member), r.name, e.Sequence%r.size),
		Value: value, Expires: e.Time.Add(retention),
	}
}

// decode returns the fields that it understands of an event that a newer version
// wrote.
func decode(value []byte) Event {
	var r record
	if err := json.Unmarshal(value, &r); err != nil || r.Format != format {
		r.Detail = "written by another version of cleat, which shows all of it"
	}
	return r.Event
}
