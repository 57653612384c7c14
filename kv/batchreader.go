// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"maps"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// batchReader reads keys for the open batch, including what the batch has
// written. A new Pebble iterator for each look-up would cost more than the put
// itself, so it keeps one and combines four sources:
//
//	pending       the versions that the open batch has written
//	deletes       its large deletes
//	record cache  the newest versions committed since the iterator was created, and more
//	iterator      the committed data at the time the iterator was created
//
// The first source that has the key wins. If the record cache may have dropped
// something that was committed since, the iterator is replaced.
//
// An iterator keeps the files that it reads on the disk after Pebble has
// replaced them. So it is closed as soon as that happens: the next batch may
// never come, if it waits for free disk space.
type batchReader struct {
	store   *Store
	quit    chan struct{} // closed by stop
	running sync.WaitGroup

	mu          sync.Mutex // guards the fields below
	iter        diskIter   // over all committed data; zero until the first look-up
	generation  uint64     // of the record cache when the iterator was created
	behind      bool       // something was committed after the iterator was created
	pending     map[string]codec.Versions
	pendingKeys pendingKeys // of pending
	mostPending int         // the most keys that this map has held
	deletes     largeDeletes

	// The last look-up of the open batch that reached committed data. A compare-and-swap repeats it.
	lastKey  []byte // empty: none
	lastHead codec.Stored

	seek []byte // buffer for keys
}

// A map never shrinks, and each commit goes through all of it. So it is not reused after
// more than maxPending keys, or when it is maxPendingSlack times as large as needed.
const (
	maxPending      = 4096
	maxPendingSlack = 64
)

func newBatchReader(s *Store) *batchReader {
	return &batchReader{store: s, quit: make(chan struct{}), pending: make(map[string]codec.Versions)}
}

// run closes the iterator when Pebble has replaced files, and updates what
// depends on the files, until stop.
func (b *batchReader) run() {
	for {
		var again <-chan time.Time
		if !b.store.db.Retune() {
			again = time.After(statisticsDelay)
		}
		b.closeIter()
		select {
		case <-b.store.db.FilesChanged():
		case <-again:
		case <-b.quit:
			return
		}
	}
}

// statisticsDelay is the time after which run looks again for statistics of
// files that Pebble has not loaded yet.
const statisticsDelay = 200 * time.Millisecond

// stop makes run return and closes the iterator.
func (b *batchReader) stop() {
	close(b.quit)
	b.running.Wait()
	b.closeIter()
}

// reset drops everything after the store's content was replaced.
func (b *batchReader) reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closeIterLocked()
	clear(b.pending)
	b.pendingKeys = pendingKeys{}
}

func (b *batchReader) closeIter() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closeIterLocked()
}

// closeIterLocked closes the iterator. The next one includes everything committed.
func (b *batchReader) closeIterLocked() {
	if b.iter.Iterator != nil {
		_ = b.iter.Close() // errors were checked while reading
		b.iter = diskIter{}
	}
	b.behind = false
}

func (b *batchReader) iterLocked() (diskIter, error) {
	if b.iter.Iterator != nil {
		return b.iter, nil
	}
	_, _, b.generation = b.store.recordCache.Find(nil, false)
	it, err := source{db: b.store.db, direct: true}.newIter(&pebble.IterOptions{
		LowerBound: []byte{spaceKeys, 0}, UpperBound: []byte{spaceKeys + 1, 0}, UseL6Filters: b.store.db.Filters.Useful(),
	})
	b.iter = it
	return it, err
}

// latest returns the newest record of a key, nil if there is none. With headOnly it
// may lack the value, which takes longer to read.
func (b *batchReader) latest(key []byte, headOnly bool) (codec.Stored, error) {
	b.store.batchSteps.Add(1)
	b.mu.Lock()
	defer b.mu.Unlock()
	if p, known := b.pending[string(key)]; known {
		return p.Newest.Record, nil
	}
	if b.deletes.revisionOf(key) != 0 {
		return nil, nil
	}
	if headOnly && len(key) > 0 && bytes.Equal(key, b.lastKey) {
		return b.lastHead, nil
	}
	record, err := b.committedLocked(key, headOnly)
	if err == nil {
		b.lastKey, b.lastHead = append(b.lastKey[:0], key...), record
	}
	return record, err
}

// committedLocked is latest without the batch's own changes.
func (b *batchReader) committedLocked(key []byte, headOnly bool) (codec.Stored, error) {
	v, known, generation := b.store.recordCache.Find(key, headOnly)
	if known {
		return v.Record, nil
	}
	if generation > b.generation+1 {
		b.closeIterLocked()
	}
	it, err := b.iterLocked()
	if err != nil {
		return nil, err
	}
	b.seek = appendPrefix(b.seek[:0], key)
	if !it.SeekPrefixGE(b.seek) {
		return nil, it.err()
	}
	_, _, deleted, err := decodeVersionedKey(it.Key())
	if err != nil {
		return nil, b.store.db.ReadFailed(err)
	}
	if deleted {
		return nil, nil
	}
	record, err := it.record()
	if err != nil {
		return nil, err
	}
	if !headOnly {
		return bytes.Clone(record), nil
	}
	return record.CloneWithoutValue(), nil
}

// reserve makes room for many more pending keys at once. Growing step by step leaves more
// garbage than they take.
func (b *batchReader) reserve(keys int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if keys > max(maxPending, len(b.pending)) {
		larger := make(map[string]codec.Versions, len(b.pending)+keys)
		maps.Copy(larger, b.pending)
		b.pending, b.pendingKeys = larger, pendingKeys{} // the next range sorts them again
	}
}

func (b *batchReader) addPending(key []byte, v codec.Version) {
	b.mu.Lock()
	defer b.mu.Unlock()
	p, known := b.pending[string(key)]
	if !known {
		b.pendingKeys.add(key)
	}
	b.pending[string(key)] = p.With(v)
}

// addLargeDelete adds a version to the keys that are pending, so that those have all
// versions from their first on.
func (b *batchReader) addLargeDelete(d *largeDelete) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for key := range d.keys.Within(everythingAndEmptyKey.set()) {
		b.store.batchSteps.Add(1)
		if p, known := b.pending[string(key)]; known {
			b.pending[string(key)] = p.With(codec.Version{Main: d.first.main})
		}
	}
	b.deletes = append(b.deletes, d)
}

func (b *batchReader) largeDeletes() largeDeletes {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.deletes
}

// committed moves the batch's versions to the record cache. After a large delete it empties
// the cache instead.
func (b *batchReader) committed() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.deletes) > 0 {
		b.store.recordCache.Reset()
		b.closeIterLocked()
	} else if len(b.pending) > 0 {
		b.store.recordCache.AddCommitted(b.pending)
		b.behind = true
	}
	b.discardLocked()
}

func (b *batchReader) discard() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.discardLocked()
}

func (b *batchReader) discardLocked() {
	b.lastKey, b.lastHead = b.lastKey[:0], nil
	keys := len(b.pending)
	b.pendingKeys, b.deletes = pendingKeys{}, nil
	b.mostPending = max(b.mostPending, keys)
	if keys > maxPending || keys > 0 && b.mostPending > maxPendingSlack*keys {
		b.pending, b.mostPending = make(map[string]codec.Versions), 0
		return
	}
	clear(b.pending)
}

// walk calls fn for the keys of r at revision main, as Txn.Visit defines them. It
// includes what the open batch has written. fn must not use the batchReader.
func (b *batchReader) walk(r Range, main, compacted int64, fn func(Visited) error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.behind {
		b.closeIterLocked() // so that it includes everything committed
	}
	it, err := b.iterLocked()
	if err != nil {
		return err
	}
	cursor := b.pendingKeys.from(r.Key, b.pending)
	pending, more := cursor.next(r)
	deletes := b.deletes.within(r)
	// visit is called for each key once, with what is on disk.
	visit := func(key []byte, newest int64, exists bool) error {
		k := Visited{Key: key, Exists: exists, it: it}
		if deleted := deletes.revisionOf(key); deleted != 0 {
			k.Exists, newest = exists && main < deleted, deleted
		}
		if more && pending == string(key) {
			p := b.pending[pending]
			if v, found := p.At(main); found {
				k.Exists, k.record = !v.Deleted(), v.Record
			}
			newest = p.Newest.Main
			pending, more = cursor.next(r)
		}
		if !k.Exists && newest < compacted {
			return nil
		}
		return fn(k)
	}
	// flush visits the pending keys before key; nil means all that remain.
	flush := func(key []byte) error {
		for more && (key == nil || pending < string(key)) {
			b.store.batchSteps.Add(1)
			if err := visit([]byte(pending), 0, false); err != nil {
				return err
			}
		}
		return nil
	}
	err = it.walkVersions(r, main, &b.store.batchSteps, func(key []byte, newest int64, exists bool) error {
		if err := flush(key); err != nil {
			return err
		}
		return visit(key, newest, exists)
	})
	if err != nil {
		return err
	}
	return flush(nil)
}
