// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"fmt"
	"iter"
	"math"
	"sort"
	"sync/atomic"

	"github.com/cleatd/cleat/kv/internal/cache"
	"github.com/cleatd/cleat/kv/internal/engine"
	"github.com/cleatd/cleat/kv/internal/keyset"
)

// A deleted key takes about 1 KB in a batch, its reader and the event cache, and one log entry
// can delete every key. So once the deletions of a batch reach Options.LargeDeleteBytes
// together, they are large deletes: lists of keys in an arena, which spills to a file beyond
// its limit. Commit writes their tombstones straight to tables (see ingest.go). Reads and
// stored data are the same either way. The event cache cannot keep a list that has spilled, so a
// history compaction right after such a delete cancels the watchers that have not passed it yet.
//
// Keys that the batch puts are never part of a large delete. Their number is limited by the
// size of the log entries. So each key is in at most one list, and all its pending versions
// are newer.

// largeDelete is a list of keys that are deleted with consecutive sub-revisions.
type largeDelete struct {
	first  revision // the revision of the first key's deletion
	keys   *keyset.List
	number int64 // the first key's number in keys; the others are numbered consecutively
}

// largeDeletes are the large deletes of one batch. Nil means none.
type largeDeletes struct {
	all   []largeDelete // oldest first
	byKey *keyset.Map
}

// tombstoneOverhead estimates the bytes that a deletion writes in addition to two copies of its
// key.
const tombstoneOverhead = 40

func tombstoneBytes(key []byte) int { return 2*len(key) + tombstoneOverhead }

// DeleteKeys is [Txn.Delete] for a caller that needs only the number of keys, and their
// leases. Its memory is limited, whatever the range. detach is called for each key with a
// lease; it must not keep the key, and may use only the batch's side tables.
func (t *Txn) DeleteKeys(r Range, detach func(key []byte, lease int64)) (deleted int) {
	b, d := t.batch, deletion{txn: t}
	err := b.store.batchReader.walk(r, t.Revision(), b.compacted, func(k Visited) error {
		if !k.Exists {
			return nil
		}
		d.add(k.Key)
		lease, err := k.lease()
		if lease != 0 {
			detach(k.Key, lease)
		}
		return err
	})
	if b.keepError(err) != nil { // Commit returns it
		return 0
	}
	return d.write()
}

// DeleteEach deletes those of the keys that exist, with the limited memory of [Txn.DeleteKeys].
// keys must ascend. It may reuse their memory, and may use only the batch's side tables.
func (t *Txn) DeleteEach(keys iter.Seq[[]byte]) (deleted int) {
	d := deletion{txn: t}
	for key := range keys {
		if t.latest(key, true) != nil {
			d.add(key)
		}
	}
	return d.write()
}

// deletion collects the keys of one delete in ascending order before it writes them, because their
// total size decides whether it is a large delete.
type deletion struct {
	txn   *Txn
	parts []deletedPart
}

// deletedPart is either a list of deleted keys, or one deleted key that the batch also puts.
type deletedPart struct {
	largeDelete
	put []byte
}

func (d *deletion) add(key []byte) {
	b := d.txn.batch
	if b.store.batchReader.isPending(key) || d.txn.mayRepeat(key) {
		d.seal()
		d.parts = append(d.parts, deletedPart{put: bytes.Clone(key)})
		return
	}
	if n := len(d.parts); n == 0 || d.parts[n-1].keys == nil {
		d.parts = append(d.parts, deletedPart{largeDelete: b.newDelete()})
	}
	b.addDeleted(d.parts[len(d.parts)-1].keys, key)
}

func (d *deletion) seal() {
	if n := len(d.parts); n > 0 && d.parts[n-1].keys != nil {
		d.parts[n-1].keys.Seal()
	}
}

func (d *deletion) write() (deleted int) {
	d.seal()
	t := d.txn
	for _, p := range d.parts {
		if p.keys == nil {
			t.write(p.put, nil, nil)
			deleted++
			continue
		}
		p.first = revision{t.base + 1, t.sub}
		t.sub, deleted = t.sub+uint32(p.keys.Len()), deleted+p.keys.Len()
		t.batch.writeDelete(p.largeDelete)
	}
	return deleted
}

// isPending reports whether the open batch has written a key, other than by a large delete.
func (b *batchReader) isPending(key []byte) bool {
	_, known := b.pending[string(key)]
	return known
}

// newDelete begins a list. It is complete before the next begins.
func (b *Batch) newDelete() largeDelete {
	return largeDelete{keys: b.keyArena().NewList(), number: b.deletedKeys}
}

func (b *Batch) addDeleted(to *keyset.List, key []byte) {
	to.Add(key, b.deletedKeys)
	b.deletedKeys++
	b.deletedBytes += tombstoneBytes(key)
}

// deletesAreLarge reports whether the batch's deletions bypass the memtable from now on. None
// does while the store is salvaged, because an ingestion reads the existing tables, which may
// be corrupt.
func (b *Batch) deletesAreLarge() bool {
	return b.deletedBytes >= b.store.largeDeleteBytes && !b.store.Salvaging()
}

// writeDelete deletes the keys of a sealed list.
func (b *Batch) writeDelete(d largeDelete) {
	if !b.deletesAreLarge() {
		b.reserve(d.keys.Len())
		for keys, at := d.keys.Reader(), d.first; keys.Next(); at.sub++ {
			b.addChange(at, historyEntry{key: keys.Key, deleted: true}, nil)
			b.smallDeletedBytes += tombstoneBytes(keys.Key)
		}
		d.keys.Release()
		return
	}
	if observe := b.store.observer.Load(); observe != nil {
		for keys := d.keys.Reader(); keys.Next(); {
			(*observe)(keys.Key, 0)
		}
	}
	reader := b.store.batchReader
	if reader.deletes == nil {
		reader.deletes = &largeDeletes{byKey: b.arena.NewMap()}
	}
	reader.deletes.all = append(reader.deletes.all, d)
	reader.deletes.byKey.AddList(d.keys)
	event := cache.NewEvent(d.keys.Last(), d.first.main, true, nil)
	event.Large = d.keys
	b.events, b.uncountable = append(b.events, event), true
	b.incomplete = b.incomplete || !d.keys.InMemory() // watchers read the history instead
}

// spillFile is the name of the arena's file in ingestDir.
const spillFile = "keys"

func (b *Batch) keyArena() *keyset.Arena {
	if b.arena != nil {
		return b.arena
	}
	db, limit := b.store.db, b.store.arenaBytes
	if b.store.Salvaging() {
		limit = math.MaxInt
	}
	b.arena = keyset.NewArena(limit, func() (keyset.File, error) {
		if err := db.FS.MkdirAll(db.Path(ingestDir), 0o700); err != nil {
			return nil, err
		}
		return db.FS.Create(db.FS.PathJoin(db.Path(ingestDir), spillFile), engine.CommitCategory)
	})
	return b.arena
}

// arenaError returns the first error of the arena's file. The batch may then lack deletions.
func (b *Batch) arenaError() error {
	if b.arena == nil || b.arena.Err() == nil {
		return nil
	}
	return fmt.Errorf("kv: spill deleted keys: %w", b.arena.Err())
}

func (b *Batch) closeArena() {
	if b.arena != nil && b.arena.Spilled() {
		_ = b.arena.Close()                                     // nothing is read from it any more
		_ = b.store.db.FS.RemoveAll(b.store.db.Path(ingestDir)) // otherwise Open does
	}
	b.arena = nil
}

// revisionOf returns the revision at which one of the large deletes removes a key, or zero if none
// does.
func (l *largeDeletes) revisionOf(key []byte) int64 {
	if l == nil {
		return 0
	}
	number, found := l.byKey.Get(key)
	if !found {
		return 0
	}
	return l.revisionAt(number).main
}

func (l *largeDeletes) revisionAt(number int64) revision {
	d := l.all[sort.Search(len(l.all), func(i int) bool { return l.all[i].number > number })-1]
	return revision{d.first.main, d.first.sub + uint32(number-d.number)}
}

// walkVersions is [diskIter.walkVersions] with the tombstones of the large deletes. It includes
// keys that have no version on disk, which a replayed history may delete.
func (l *largeDeletes) walkVersions(it diskIter, r Range, main int64, steps *atomic.Uint64,
	fn func(key []byte, newest int64, exists bool) error) error {
	if l == nil {
		return it.walkVersions(r, main, steps, fn)
	}
	keys, deleted := r.interval(), l.byKey.From(r.Key)
	more := deleted.Next()
	// flush visits the deleted keys for which before is true.
	flush := func(before func(key []byte) bool) error {
		for ; more && before(deleted.Key); more = deleted.Next() {
			if err := fn(deleted.Key, l.revisionAt(deleted.Number).main, false); err != nil {
				return err
			}
		}
		return nil
	}
	err := it.walkVersions(r, main, steps, func(key []byte, newest int64, exists bool) error {
		if err := flush(func(k []byte) bool { return bytes.Compare(k, key) < 0 }); err != nil {
			return err
		}
		if more && bytes.Equal(deleted.Key, key) {
			newest = l.revisionAt(deleted.Number).main
			exists, more = exists && main < newest, deleted.Next()
		}
		return fn(key, newest, exists)
	})
	if err != nil {
		return err
	}
	return flush(keys.Contains)
}

// removedItems are the items of side tables that a batch deletes once its deletions are large,
// by their keys in Pebble. They override what the batch has written before. Nil means none.
type removedItems struct {
	keys     *keyset.Map
	setAgain map[string]bool // the removed keys that the batch has set again
	bytes    int             // the estimated size of their tombstones
}

func (r *removedItems) add(key []byte) {
	r.keys.Add(key)
	delete(r.setAgain, string(key))
	r.bytes += len(key) + tombstoneOverhead/2
}

func (r *removedItems) noteSet(key []byte) {
	if r.contains(key) {
		r.setAgain[string(key)] = true
	}
}

func (r *removedItems) contains(key []byte) bool {
	if r == nil {
		return false
	}
	_, found := r.keys.Get(key)
	return found && !r.setAgain[string(key)]
}
