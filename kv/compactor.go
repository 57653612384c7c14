// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/engine"
)

// compactor deletes the versions that a compaction discarded, in the
// background. It walks the history once, from the last compaction to the new
// one. Each entry supersedes the previous version of its key, which is deleted.
// Tombstones are deleted too, except at the compact revision itself, where a
// watcher may still start. The cost depends on the length of that history, not
// on the size of the store.
//
// Each step is a small Pebble batch that also records the progress. It is
// written after the commit that made the compaction visible, so a crash that
// keeps the step also keeps the compaction. After a crash the walk continues
// from the recorded progress; deleting a version twice is harmless.
type compactor struct {
	store    *Store
	wake     chan struct{} // capacity 1
	quit     chan struct{} // closed by stop
	stopOnce sync.Once
	running  sync.WaitGroup

	mu    sync.Mutex
	queue []*compaction // guarded by mu
}

type compaction struct {
	rev      int64
	previous int64         // the previous compact revision, or unknownRevision
	hashed   chan struct{} // closed when the checksum that HashKV needs at rev is stored
	done     chan struct{} // closed when all versions discarded by rev are deleted, or one is unreadable
}

func newCompaction(rev, previous int64) *compaction {
	return &compaction{rev: rev, previous: previous, hashed: make(chan struct{}), done: make(chan struct{})}
}

// compactionStep is the number of history entries that one step handles.
const compactionStep = 512

// startCompactor starts a compactor with the unfinished compactions of an
// earlier one.
func startCompactor(s *Store, left []*compaction) *compactor {
	c := &compactor{store: s, wake: make(chan struct{}, 1), quit: make(chan struct{})}
	for _, l := range left {
		c.enqueue(l)
	}
	c.running.Go(c.run)
	return c
}

func (c *compactor) enqueue(next *compaction) {
	c.mu.Lock()
	c.queue = append(c.queue, next)
	c.mu.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// stop waits for the current step and returns the unfinished compactions. Their
// done channels stay open.
func (c *compactor) stop() []*compaction {
	c.stopOnce.Do(func() { close(c.quit) })
	c.running.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.queue
}

func (c *compactor) run() {
	for {
		select {
		case <-c.quit:
			return
		case <-c.wake:
		case <-c.store.db.Space.BecameShort():
			// Pebble looks for garbage only after a flush or a compaction, and a member
			// below its reserve accepts no writes that would cause one.
			if _, err := c.store.db.AsyncFlush(); err != nil {
				_ = c.store.db.Fail(err)
				return
			}
		}
		for next := c.first(); next != nil; next = c.first() {
			start := time.Now()
			switch err := c.compact(next); {
			case err == nil:
				c.store.metrics.compaction.Observe(float64(time.Since(start).Milliseconds()))
				c.store.metrics.compacted.SetToCurrentTime()
			case errors.Is(err, ErrUnreadable):
				// No read sees the versions that stay, and the next compaction continues from
				// the recorded progress. Nobody may wait for this one forever.
				next.markHashed()
			case errors.Is(err, errCompactorStopped):
				return
			default:
				_ = c.store.db.Fail(err) // only a disk error makes a compaction fail
				return
			}
			c.finish(next)
		}
	}
}

// first returns the oldest compaction. It stays in the queue until it has
// finished.
func (c *compactor) first() *compaction {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.queue) == 0 {
		return nil
	}
	return c.queue[0]
}

func (c *compactor) finish(first *compaction) {
	c.mu.Lock()
	c.queue = c.queue[1:]
	c.mu.Unlock()
	close(first.done)
}

var errCompactorStopped = errors.New("kv: compactor stopped")

// compact deletes, step by step, the versions that a compaction discarded.
func (c *compactor) compact(next *compaction) error {
	rev := next.rev
	removed, err := c.progress(metaRemoved)
	if err != nil {
		return err
	}
	if err := c.hashBeforeDeleting(next, removed); err != nil {
		return err
	}
	from := revision{main: removed} // the last compaction kept the tombstones at its own revision
	for from.main <= rev {
		select {
		case <-c.quit:
			return errCompactorStopped
		default:
		}
		from, err = c.step(from, rev)
		if err != nil {
			return err
		}
	}
	pending, err := c.progress(metaReclaim)
	switch {
	case err != nil:
		return err
	case pending == 0:
		return c.awaitMerges() // an earlier compaction skips this wait if another one is queued
	}
	return c.reclaimSpace()
}

// progress returns a number that the compactor has stored under a meta key, or 0.
func (c *compactor) progress(name string) (int64, error) {
	v, err := c.store.db.ReadInBackground(metaKey(name))
	if err != nil || v == nil {
		return 0, err
	}
	n, err := decodeNumber(v)
	if err != nil {
		return 0, c.store.db.BackgroundReadFailed(err)
	}
	return int64(n), nil
}

// reclaimSpace makes Pebble free the disk space of deleted versions. Pebble
// frees it when it compacts a deletion with the files below, but deletions are
// small and could stay in the memtable or in L0 forever. So it flushes them,
// and adds tiny files that span the whole key range until Pebble has to compact
// L0. That takes one file more than the threshold: L0 must also be fuller than the
// next level, which may stay up to a ninth above its target.
func (c *compactor) reclaimSpace() error {
	db := c.store.db
	for range engine.L0CompactionFiles + 1 {
		flushed, err := db.AsyncFlush()
		if err != nil {
			return err
		}
		select {
		case <-flushed:
		case <-c.quit:
			return errCompactorStopped
		case <-c.store.db.Failed():
			return c.store.db.Err()
		}
		err = errors.Join(
			db.Delete([]byte{spaceKeys, 0}, pebble.NoSync),
			db.Delete([]byte{spaceHistory + 1, 0}, pebble.NoSync),
		)
		if err != nil {
			return err
		}
	}
	c.store.db.Scheduler.Resume() // with the deletions, a compaction that was too large may fit
	if err := c.awaitMerges(); err != nil {
		return err
	}
	return db.Delete(metaKey(metaReclaim), pebble.NoSync)
}

// maxMergeWait limits awaitMerges, because Pebble is never idle under constant writes.
const maxMergeWait = 3 * time.Second

// awaitMerges waits for Pebble's compactions while the disk is short. More deletes are
// admitted once a history compaction is done. If they outran Pebble, their tombstones
// would take the space that it needs to compact them, and nothing would ever be freed.
func (c *compactor) awaitMerges() error {
	c.mu.Lock()
	last := len(c.queue) == 1
	c.mu.Unlock()
	if !last || !c.store.db.Space.Short() {
		return nil
	}
	select {
	case <-c.store.db.Scheduler.Settled():
	case <-time.After(maxMergeWait):
	case <-c.quit:
		return errCompactorStopped
	}
	return nil
}

// step deletes the versions that some history entries supersede, and returns
// where the next step begins.
func (c *compactor) step(from revision, rev int64) (next revision, err error) {
	s := c.store
	changes, next, err := s.backgroundChanges().readHistoryStep(from, rev)
	if err != nil {
		return next, err
	}
	b := s.db.NewBatch()
	defer func() { err = errors.Join(err, b.Close()) }()
	previous, err := s.backgroundChanges().previousVersions(changes)
	if err != nil {
		return next, err
	}
	deleted := 0
	for i, entry := range changes {
		if p := previous[i]; p.main != 0 {
			deleted++
			if err := deleteVersion(b, entry.key, p); err != nil {
				return next, err
			}
		}
		if entry.deleted && entry.main < rev {
			deleted++
			if err := deleteVersion(b, entry.key, oldVersion{revision: entry.revision, deleted: true}); err != nil {
				return next, err
			}
		}
	}
	if deleted > 0 {
		if err := b.Set(metaKey(metaReclaim), encodeNumber(1), nil); err != nil {
			return next, err
		}
	}
	if err := b.Set(metaKey(metaRemoved), encodeNumber(uint64(max(next.main-1, 0))), nil); err != nil {
		return next, err
	}
	if err := s.db.Commit(b); err != nil {
		return next, err
	}
	s.metrics.removed.Add(float64(deleted))
	return next, nil
}

type oldVersion struct {
	revision
	deleted bool
	size    int // the size of its value in spaceKeys; zero if unknown

	largeSize int // the size of its value in spaceLarge; zero if it has none
}

// deleteVersion tells Pebble the size of the deleted record. With separated
// values Pebble sees only small tables of keys, and would not consider them
// worth compacting.
func deleteVersion(b *pebble.Batch, key []byte, v oldVersion) error {
	if v.largeSize > 0 {
		if err := b.DeleteSized(appendLargeKey(nil, key, v.main), uint32(v.largeSize), nil); err != nil {
			return err
		}
	}
	k := appendVersionedKey(nil, key, encodeVersion(v.main, v.deleted))
	if v.size == 0 {
		return errors.Join(b.Delete(k, nil), b.Delete(historyKey(v.revision), nil))
	}
	return errors.Join(b.DeleteSized(k, uint32(v.size), nil), b.Delete(historyKey(v.revision), nil))
}
