// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/kv/internal/cache"
	"github.com/cleatd/cleat/kv/internal/keyset"
)

// Batch collects the effects of whole log entries. Commit makes all of them
// visible at once. Only one batch is open at a time, and one goroutine uses it.
type Batch struct {
	store       *Store
	batch       *pebble.Batch
	history     *pebble.Batch // history entries, which Commit adds to batch; see storeVersion
	tables      *pebble.Batch // writes to side tables, which the batch can read back; nil before the first one
	revision    int64         // the store's revision after the batch's transactions so far
	compacted   int64         // the compact revision after the batch's compactions so far
	events      []cache.Event
	compactions []*compaction
	replayed    revision // the last change of Replay; zero without one
	incomplete  bool     // the replayed history lacks changes, or the events are too many to cache
	uncountable bool     // the events do not tell which keys were created and deleted
	txns        int      // counts the writing transactions with more than one change or range
	err         error    // the first disk error; Commit returns it
	format      int64    // see Upgrade
	saved       int64    // see metaSaved
	committed   bool

	// See largedelete.go.
	arena             *keyset.Arena // nil before the first list of keys
	deletedKeys       int64         // the number of keys in all lists
	deletedBytes      int           // the estimated size of their tombstones
	smallDeletedBytes int           // the part of deletedBytes that is written through batch
	removed           *removedItems
}

// Revision returns the revision after the transactions so far.
func (b *Batch) Revision() int64 { return b.revision }

// Size returns about how many bytes the batch has written.
func (b *Batch) Size() int { return b.batch.Len() + b.largeBytes() }

// largeBytes returns about how many bytes of its deletions bypass the memtable.
func (b *Batch) largeBytes() int {
	n := b.deletedBytes - b.smallDeletedBytes
	if b.removed != nil {
		n += b.removed.bytes
	}
	return n
}

// NewBatch starts a batch.
func (s *Store) NewBatch() *Batch {
	return &Batch{
		store: s, batch: s.db.NewBatch(), history: s.db.NewBatch(),
		revision: s.Revision(), compacted: s.Compacted(), format: s.format.Load(), saved: s.saved.Load(),
	}
}

// Upgrade lets this batch and all later ones write a format, if the store does not have a newer
// one. Existing data stays as it is. Versions of the program that lack the format refuse the
// store and its checkpoints from then on.
func (b *Batch) Upgrade(format int64) {
	if format > b.format {
		b.format = format
		b.setMeta(metaFormat, uint64(format))
	}
}

// Get returns a value of a side table, including the batch's own writes. It
// returns nil if the key is missing.
func (b *Batch) Get(table byte, key []byte) ([]byte, error) {
	b.store.batchSteps.Add(1)
	key = tableKey(table, key)
	if b.removed.contains(key) {
		return nil, nil
	}
	var from pebble.Reader = b.store.db
	if b.tables != nil {
		from = b.tables
	}
	v, err := b.store.db.CopyValue(from.Get(key))
	return v, b.keepError(err)
}

// Scan is [Store.Scan] including the batch's own writes. fn may delete the item that it
// gets, and must not change the side tables otherwise.
func (b *Batch) Scan(table byte, prefix []byte, fn func(key, value []byte) error) error {
	return b.source().scan(table, prefix, func(key, value []byte) error {
		b.store.batchSteps.Add(1)
		return fn(key, value)
	})
}

// Set stores a value in a side table.
func (b *Batch) Set(table byte, key, value []byte) {
	key = tableKey(table, key)
	b.removed.noteSet(key)
	_ = b.keepError(b.tableWriter().Set(key, value, nil)) // Commit returns it
}

// Delete removes a key from a side table.
func (b *Batch) Delete(table byte, key []byte) {
	w, key := b.tableWriter(), tableKey(table, key)
	if !b.deletesAreLarge() {
		_ = b.keepError(w.Delete(key, nil)) // Commit returns it
		return
	}
	if b.removed == nil {
		b.removed = &removedItems{keys: b.keyArena().NewMap(), setAgain: make(map[string]bool)}
	}
	b.removed.add(key)
}

// tableWriter returns the indexed batch for side tables. Keys go to a plain
// batch, because an index would double the cost of a put.
func (b *Batch) tableWriter() *pebble.Batch {
	b.store.batchSteps.Add(1)
	if b.tables == nil {
		b.tables = b.store.db.NewIndexedBatch()
	}
	return b.tables
}

// source reads side tables, including the batch's own writes.
func (b *Batch) source() source {
	return source{db: b.store.db, tables: b.tables, removed: b.removed, direct: true}
}

// keepError keeps the first error for Commit and returns err.
func (b *Batch) keepError(err error) error {
	if b.err == nil {
		b.err = err
	}
	return err
}

// Compact discards the history before rev. Once the batch is committed, reads
// and watches below rev fail, and the compactor deletes the old versions in the
// background, also after a restart. done is closed when they are deleted.
// Compact fails with ErrCompacted or ErrFuture.
func (b *Batch) Compact(rev int64) (done <-chan struct{}, err error) {
	return b.compactFrom(rev, b.compacted)
}

// compactFrom is Compact with the compact revision before, which HashKV needs.
func (b *Batch) compactFrom(rev, previous int64) (done <-chan struct{}, err error) {
	switch {
	case rev <= b.compacted:
		return nil, ErrCompacted
	case rev > b.revision:
		return nil, ErrFuture
	}
	r := newCompaction(rev, previous)
	b.compacted = rev
	b.compactions = append(b.compactions, r)
	return r.done, nil
}

// Commit makes the batch visible; applied is the index of its newest log entry.
// The next flush makes it durable. Commit waits before it returns if Pebble's
// compactions are behind (see engine.Throttle). After an error nothing of the batch is
// visible and, unless it is ErrUnreadable, the store accepts no more writes.
func (b *Batch) Commit(applied uint64) error {
	s := b.store
	s.batchReader.closeIter() // the commit may wait for the disk space of the files that it holds
	if err := s.db.Err(); err != nil {
		return err
	}
	defer s.metrics.observeCommit(time.Now())
	b.setMeta(metaApplied, applied)
	if b.revision != s.Revision() {
		b.setMeta(metaRevision, uint64(b.revision))
	}
	if b.compacted != s.Compacted() {
		b.setMeta(metaCompacted, uint64(b.compacted))
		b.setMeta(metaPrevious, uint64(b.compactions[len(b.compactions)-1].previous))
	}
	if b.saved != s.saved.Load() {
		b.setMeta(metaSaved, uint64(b.saved))
	}
	_ = b.keepError(b.batch.Apply(b.history, nil))
	if b.tables != nil {
		_ = b.keepError(b.batch.Apply(b.tables, nil))
	}
	if b.err != nil {
		return s.db.FailRead(b.err)
	}
	defer countCommit(&s.batchSteps, b.batch.Count())()
	if err := b.write(); err != nil {
		return s.db.Fail(err)
	}
	b.committed = true
	s.format.Store(b.format)
	s.saved.Store(b.saved)
	s.batchReader.committed()
	s.applied.Store(applied)
	if s.Salvaging() {
		b.compactions = nil // the old versions stay
	}
	if n := len(b.compactions); n > 0 {
		s.newestCompaction.Store(b.compactions[n-1])
	}
	s.compacted.Store(b.compacted)
	if b.revision != s.Revision() {
		b.cacheEvents()
		s.metrics.countEvents(b.events)
		s.metrics.txns.Add(float64(b.txns))
		s.revision.Store(b.revision)
		s.wakeWaiters()
	}
	for _, r := range b.compactions {
		s.compactor.enqueue(r)
	}
	if delay := s.db.Throttle.Delay(b.Size()); delay > 0 {
		time.Sleep(delay)
		s.metrics.throttled.Add(delay.Seconds())
	}
	return nil
}

func (b *Batch) write() error {
	if err := b.arenaError(); err != nil {
		return err
	}
	if b.largeBytes() > 0 {
		return b.ingest()
	}
	return b.store.db.Commit(b.batch)
}

// cacheEvents keeps the batch's events for watchers, unless some are missing.
//
// Three kinds of events cannot update the cached counts of ranges: a large delete, a
// transaction that has changed a key twice, and replayed changes. A replayed history may be
// compacted, and then does not begin with the creation of its keys.
func (b *Batch) cacheEvents() {
	s := b.store
	if b.incomplete {
		s.resetEvents(b.revision + 1)
		return
	}
	if b.uncountable {
		s.events.MarkUncountable(b.revision)
	}
	s.events.Resize(s.db.Growth.Scale(firstEventCache))
	s.events.Append(b.events, b.revision)
}

// Committing a large batch keeps Pebble and the caches busy for seconds, without any progress that
// could be counted: 1.5 million deleted keys took 15 s on a busy machine.
const (
	largeCommit        = 10_000                // entries
	commitTimePerEntry = 20 * time.Microsecond // four times the time per entry in that measurement
	commitStepInterval = 10 * time.Millisecond
)

// countCommit raises steps until done is called, but no longer than a
// commit of that many entries may take, so that one that hangs is noticed.
func countCommit(steps *atomic.Uint64, entries uint32) (done func()) {
	if entries < largeCommit {
		return func() {}
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(entries)*commitTimePerEntry)
	var counting sync.WaitGroup
	counting.Go(func() {
		for range backoff.Ticks(ctx, commitStepInterval) {
			steps.Add(1)
		}
	})
	return func() {
		cancel()
		counting.Wait()
	}
}

func (b *Batch) setMeta(name string, n uint64) {
	_ = b.keepError(b.batch.Set(metaKey(name), encodeNumber(n), nil)) // Commit checks it
}

// Close releases the batch and discards it if it was not committed.
func (b *Batch) Close() {
	if !b.committed {
		b.store.batchReader.discard()
	}
	b.closeArena()
	_ = b.batch.Close() // frees memory only
	_ = b.history.Close()
	if b.tables != nil {
		_ = b.tables.Close() // frees memory only
	}
}
