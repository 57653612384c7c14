// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// ErrNotEmpty: history can only be loaded into an empty store.
var ErrNotEmpty = errors.New("kv: the store is not empty")

// Loader fills an empty store with the history of another one. One goroutine
// uses it, and nobody may read the store meanwhile. If loading does not finish,
// the store is unusable. It gets the newest format, because it begins a new cluster.
type Loader struct {
	store *Store
	batch *pebble.Batch
	last  revision
	keys  map[string]Change // the changes of the last revision, without records
	err   error

	key, value []byte // buffers of Add
}

// Load returns a Loader. It fails with ErrNotEmpty if anything was ever
// written.
func (s *Store) Load() (*Loader, error) {
	if err := s.db.Err(); err != nil {
		return nil, err
	}
	if s.Revision() != 1 || s.AppliedIndex() != 0 || s.Compacted() != -1 {
		return nil, ErrNotEmpty
	}
	l := &Loader{store: s}
	l.batch = l.newBatch()
	return l, nil
}

// batchBytes is the size at which a batch is committed. Pebble sorts a batch of more than half a
// memtable, and flushes it as it is. Inserting its keys into a memtable one by one takes much longer.
func (l *Loader) batchBytes() int { return int(l.store.db.Options.MemTableSize) * 3 / 4 }

// newBatch leaves room for the change that fills the batch.
func (l *Loader) newBatch() *pebble.Batch { return l.store.db.NewBatchWithSize(l.batchBytes() * 9 / 8) }

// Add adds a change. Changes come in order of their revisions, and each record
// must contain the right revisions. Compacted changes may be missing or
// present.
//
// If a revision changes a key twice, the last change counts; etcd's transaction
// check misses some such cases. An empty key with an empty record is a revision
// without changes; HashKV includes it, as etcd's does.
func (l *Loader) Add(c Change) error {
	rev := revision{c.Main, c.Sub}
	if c.Main < l.last.main || c.Main == l.last.main && c.Sub <= l.last.sub && l.last != (revision{}) {
		return fmt.Errorf("kv: load: revision %d.%d after %d.%d", c.Main, c.Sub, l.last.main, l.last.sub)
	}
	l.dropDuplicate(c)
	l.last = rev
	record := codec.Stored(c.Record)
	if c.Deleted {
		record = nil
	}
	setVersion(l.batch, newestFormat, c.Key, rev, c.Deleted, record)
	l.key = appendHistoryKey(l.key[:0], rev)
	l.value = historyEntry{key: c.Key, deleted: c.Deleted}.appendTo(l.value[:0])
	l.set(l.key, l.value)
	if l.err == nil && l.batch.Len() > l.batchBytes() {
		l.commit()
	}
	return l.err
}

// dropDuplicate deletes an earlier change of the same key in the same revision.
func (l *Loader) dropDuplicate(c Change) {
	if c.Main != l.last.main || l.keys == nil {
		l.keys = make(map[string]Change)
	}
	if old, twice := l.keys[string(c.Key)]; twice && l.err == nil {
		l.err = errors.Join(
			deleteVersion(l.batch, c.Key, oldVersion{revision: revision{old.Main, old.Sub}, deleted: old.Deleted}),
			l.batch.Delete(appendLargeKey(nil, c.Key, c.Main), nil), // in case it was large
		)
	}
	l.keys[string(c.Key)] = Change{Main: c.Main, Sub: c.Sub, Deleted: c.Deleted}
}

// Finish sets the current revision and the compact revision, -1 for none. The
// compactor then deletes superseded versions. The history is durable when
// Finish returns.
func (l *Loader) Finish(revision, compacted int64) error {
	l.set(metaKey(metaFormat), encodeNumber(newestFormat))
	l.set(metaKey(metaRevision), encodeNumber(uint64(revision)))
	if compacted >= 0 {
		l.set(metaKey(metaCompacted), encodeNumber(uint64(compacted)))
	}
	l.commit()
	s := l.store
	if l.err != nil {
		return l.err
	}
	if err := s.db.Flush(); err != nil {
		return s.db.Fail(fmt.Errorf("load: %w", err))
	}
	s.recordCache.Reset()
	if err := s.loadMeta(); err != nil {
		return s.db.Fail(fmt.Errorf("load: %w", err))
	}
	s.resetEvents(revision + 1)
	if compacted >= 0 {
		s.compactor.enqueue(newCompaction(compacted, unknownRevision))
	}
	return nil
}

// Close discards what was not committed.
func (l *Loader) Close() { _ = l.batch.Close() } // frees memory only

func (l *Loader) set(key, value []byte) {
	if l.err == nil {
		l.err = l.batch.Set(key, value, nil)
	}
}

func (l *Loader) commit() {
	if l.err != nil {
		return
	}
	l.err = l.batch.Commit(pebble.NoSync)
	if l.err != nil {
		l.err = l.store.db.Fail(l.err)
		return
	}
	l.err = l.batch.Close()
	l.batch = l.newBatch()
}
