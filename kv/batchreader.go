// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"maps"
	"sync"
	"sync/atomic"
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

	mu          sync.Mutex       // guards the fields below
	iter        *pebble.Iterator // over all committed data; nil until the first look-up
	generation  uint64           // of the record cache when the iterator was created
	behind      bool             // something was committed after the iterator was created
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
	return &batchReader{store: s, quit: make(chan struct{})}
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

func (b *batchReader) begin() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pending == nil {
		b.pending = make(map[string]codec.Versions)
	}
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
	if b.iter != nil {
		_ = b.iter.Close() // errors were checked while reading
		b.iter = nil
	}
	b.behind = false
}

func (b *batchReader) iterLocked() (*pebble.Iterator, error) {
	if b.iter != nil {
		return b.iter, nil
	}
	_, _, b.generation = b.store.recordCache.Find(nil, false)
	it, err := b.store.db.NewIter(&pebble.IterOptions{
		LowerBound: []byte{spaceKeys, 0}, UpperBound: []byte{spaceKeys + 1, 0}, UseL6Filters: b.store.db.Filters.Useful(),
	})
	if err != nil {
		return nil, b.store.db.ReadFailed(err)
	}
	b.iter = it
	return it, nil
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
		return nil, b.store.iteratorError(it)
	}
	_, _, deleted, err := decodeVersionedKey(it.Key())
	if err != nil {
		return nil, b.store.db.ReadFailed(err)
	}
	if deleted {
		return nil, nil
	}
	record, err := b.store.recordViewAt(it)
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
		k := Visited{Key: key, Exists: exists, store: b.store, it: it}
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
	err = b.store.walkVersions(it, r, main, &b.store.batchSteps, func(key []byte, newest int64, exists bool) error {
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

func (s *Store) iteratorError(it *pebble.Iterator) error {
	if err := it.Error(); err != nil {
		return s.db.ReadFailed(err)
	}
	return nil
}

// recordAt returns a copy of the record under the iterator.
func (s *Store) recordAt(it *pebble.Iterator) (codec.Stored, error) {
	record, err := s.recordViewAt(it)
	return bytes.Clone(record), err
}

// recordViewAt returns the record under the iterator; it is valid until the
// iterator moves.
func (s *Store) recordViewAt(it *pebble.Iterator) (codec.Stored, error) {
	v, err := it.ValueAndErr()
	if err != nil {
		return nil, s.db.ReadFailed(err)
	}
	_, record, err := decodeVersionedValue(v)
	if err != nil {
		return nil, s.db.ReadFailed(err)
	}
	return record, nil
}

// walkVersions calls fn for each key in r that has a version, in key order, with
// the revision of its newest version and whether it exists at revision main. If
// it does, the iterator is at that record. The iterator must be limited to
// spaceKeys. steps, if not nil, counts the keys.
func (s *Store) walkVersions(it *pebble.Iterator, r Range, main int64, steps *atomic.Uint64,
	fn func(key []byte, newest int64, exists bool) error) error {
	if r.set().Empty() {
		return nil
	}
	var seek, end []byte
	if !r.set().Unbounded() {
		end = r.set().Upper()
	}
	for ok := it.SeekGE(appendPrefix(nil, r.Key)); ok; {
		if steps != nil {
			steps.Add(1)
		}
		key, newest, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return s.db.ReadFailed(err)
		}
		if end != nil && bytes.Compare(key, end) >= 0 {
			break
		}
		atKey := true // otherwise the key was created after main, and the iterator has left it
		if newest > main {
			seek = appendVersionedKey(seek[:0], key, seekVersion(main))
			key = seek[1 : len(seek)-10]
			var next []byte
			if ok = it.SeekGE(seek); !ok {
				err = it.Error()
			} else {
				next, _, deleted, err = decodeVersionedKey(it.Key())
			}
			if err != nil {
				return s.db.ReadFailed(err)
			}
			atKey = ok && bytes.Equal(next, key)
		}
		if err := fn(key, newest, atKey && !deleted); err != nil {
			return err
		}
		if atKey {
			ok = it.NextPrefix()
		}
	}
	return s.iteratorError(it)
}
