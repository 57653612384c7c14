// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"maps"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// batchReader reads keys for the open batch, including what the batch has written. Only the
// batch's goroutine uses it. The first of five sources that has the key wins:
//
//	pending       the versions that the open batch has written
//	deletes       its large deletes
//	prefetched    the committed records that Store.Prefetch has found, for look-ups of heads
//	record cache  some of the newest committed records
//	iterator      all committed data
//
// A new Pebble iterator for each look-up would cost more than the put itself, so the
// look-ups of a batch share one. It does not outlast the batch: it would miss the commit,
// and keep files on the disk that Pebble has replaced.
type batchReader struct {
	store *Store

	iter        diskIter // zero until the batch's first look-up in Pebble
	pending     map[string]codec.Versions
	pendingKeys pendingKeys // the keys of pending, in order
	mostPending int         // the highest number of keys that pending has held
	deletes     *largeDeletes

	// These cache the open batch's last look-up of committed data. A compare-and-swap looks up its key
	// twice. So does a request for the previous value, because the size of that value is measured
	// first.
	lastKey      []byte // empty: none
	lastRecord   codec.Stored
	lastHeadOnly bool

	prefetched prefetched // outlasts the batch

	seek []byte // buffer for keys
}

// A Go map never shrinks, and each commit iterates over all of pending. So that map is not reused
// after more than maxPending keys, or when it is maxPendingSlack times as large as needed.
const (
	maxPending      = 4096
	maxPendingSlack = 64
)

func newBatchReader(s *Store) *batchReader {
	return &batchReader{store: s, pending: make(map[string]codec.Versions)}
}

func (b *batchReader) closeIter() {
	if b.iter.Iterator != nil {
		_ = b.iter.Close() // errors were checked while reading
		b.iter = diskIter{}
	}
}

func (b *batchReader) iterator() (diskIter, error) {
	if b.iter.Iterator != nil {
		return b.iter, nil
	}
	it, err := source{db: b.store.db, direct: true}.latestIter()
	b.iter = it
	return it, err
}

// latestIter returns an iterator over all keys, for look-ups of single ones.
func (src source) latestIter() (diskIter, error) {
	return src.newIter(&pebble.IterOptions{
		LowerBound: []byte{spaceKeys, 0}, UpperBound: []byte{spaceKeys + 1, 0}, UseL6Filters: src.db.Filters.Useful(),
	})
}

// latest returns the newest record of a key, nil if there is none. With headOnly it
// may lack the value, which takes longer to read.
func (b *batchReader) latest(key []byte, headOnly bool) (codec.Stored, error) {
	b.store.batchSteps.Add(1)
	if p, known := b.pending[string(key)]; known {
		return p.Newest.Record, nil
	}
	if b.deletes.revisionOf(key) != 0 {
		return nil, nil
	}
	if head, known := b.prefetched[string(key)]; known && headOnly {
		return head, nil
	}
	if (headOnly || !b.lastHeadOnly) && len(key) > 0 && bytes.Equal(key, b.lastKey) {
		return b.lastRecord, nil
	}
	record, err := b.latestCommitted(key, headOnly)
	if err == nil {
		b.lastKey, b.lastRecord, b.lastHeadOnly = append(b.lastKey[:0], key...), record, headOnly
	}
	return record, err
}

// latestCommitted is latest without the batch's own changes.
func (b *batchReader) latestCommitted(key []byte, headOnly bool) (codec.Stored, error) {
	cached, generation := b.store.recordCache.Find(key, headOnly)
	if cached != nil {
		return cached, nil
	}
	it, err := b.iterator()
	if err != nil {
		return nil, err
	}
	b.seek = appendPrefix(b.seek[:0], key)
	if _, exists, err := it.seekKey(b.seek); err != nil || !exists {
		return nil, err
	}
	if headOnly {
		h, err := it.head()
		return h.record.CloneWithoutValue(), err
	}
	record, err := it.record()
	if err != nil {
		return nil, err
	}
	b.store.recordCache.AddRead(generation, key, record)
	return bytes.Clone(record), nil
}

// reserve makes room for many more pending keys at once. Growing step by step leaves more
// garbage than they take.
func (b *batchReader) reserve(keys int) {
	if keys > max(maxPending, len(b.pending)) {
		larger := make(map[string]codec.Versions, len(b.pending)+keys)
		maps.Copy(larger, b.pending)
		b.pending, b.pendingKeys = larger, pendingKeys{} // the next range sorts them again
	}
}

func (b *batchReader) addPending(key []byte, v codec.Version) {
	p, known := b.pending[string(key)]
	if !known {
		b.pendingKeys.add(key)
	}
	b.pending[string(key)] = p.With(v)
}

// committed moves the batch's versions to the record cache, and forgets what was prefetched
// of their keys. After a large delete it empties both instead.
func (b *batchReader) committed() {
	if b.deletes != nil {
		b.store.recordCache.Reset()
		b.prefetched = nil
	} else if len(b.pending) > 0 {
		b.store.recordCache.AddCommitted(b.pending)
		b.prefetched.forget(b.pending)
	}
	b.discard()
}

// discard prepares the reader for the next batch.
func (b *batchReader) discard() {
	b.closeIter()
	b.lastKey, b.lastRecord = b.lastKey[:0], nil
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
	it, err := b.iterator()
	if err != nil {
		return err
	}
	cursor := b.pendingKeys.from(r.Key, b.pending)
	pending, more := cursor.next(r)
	// visit is called for each key once, with what is on disk or in a large delete.
	visit := func(key []byte, newest int64, exists bool) error {
		k := Visited{Key: key, Exists: exists, it: it}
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
	err = b.deletes.walkVersions(it, r, main, &b.store.batchSteps, func(key []byte, newest int64, exists bool) error {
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
