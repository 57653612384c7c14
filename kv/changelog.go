// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/cache"
	"github.com/cleatd/cleat/kv/internal/codec"
)

// changeLog reads the history from Pebble, for watchers, hashes and the compactor.
type changeLog struct {
	source
	compacted *atomic.Int64 // the store's compact revision
}

// change is one entry of the history. Its record is read separately.
type change struct {
	revision
	historyEntry
	record codec.Stored
}

// maxChunkChanges and maxChunkBytes limit how many changes are read together.
const (
	maxChunkChanges = 16 << 10
	maxChunkBytes   = 8 << 20
)

// errEnough stops a scan whose caller needs no more.
var errEnough = errors.New("kv: enough changes")

// history reads the history entries of r in [from, to], without records. It stops between
// two revisions once it has about maxBytes, and before a later revision with very many of them.
func (l changeLog) history(r Range, from, to int64, maxBytes int, onSkip cache.Skipped) (changes []change, next int64, err error) {
	var large int64
	next, err = l.scanSkipping(r, from, to, min(maxBytes, maxChunkBytes), onSkip, func(part []change) error {
		changes = append(changes, part...)
		n := len(changes) - 1
		later := n >= cache.LargeEvents && changes[n].main > from
		if later && changes[n].main == changes[n-cache.LargeEvents].main {
			large = changes[n].main
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return slices.DeleteFunc(changes, func(c change) bool { return c.main == large }), large, nil
	}
	return changes, next, err
}

// isLarge reports whether a revision has more than cache.LargeEvents changes. It is
// false after an error, which a read of the revision returns too.
func (l changeLog) isLarge(rev int64) bool {
	it, err := l.newIter(&pebble.IterOptions{
		LowerBound: historyKey(revision{rev, cache.LargeEvents}), UpperBound: historyKey(revision{main: rev + 1}),
	})
	if err != nil {
		return false
	}
	found := it.First()
	return it.Close() == nil && found
}

// scanRevision reads the changes of one revision with their records, in parts.
func (l changeLog) scanRevision(rev int64, fn func([]change) error) error {
	_, err := l.scanHistory(everything, rev, rev, maxChunkBytes, func(part []change) error {
		if rev < l.compacted.Load() { // the compactor may have deleted some before the scan began
			return ErrCompacted
		}
		part, err := l.readRecordsUpTo(part, maxChunkBytes)
		if err != nil {
			return err
		}
		return fn(part)
	})
	return err
}

// scanHistory is history in parts, because one revision may have millions of changes.
func (l changeLog) scanHistory(r Range, from, to int64, maxBytes int, fn func([]change) error) (next int64, err error) {
	return l.scanSkipping(r, from, to, maxBytes, nil, fn)
}

// scanSkipping is scanHistory for a caller that may stop a scan of other keys' changes.
func (l changeLog) scanSkipping(r Range, from, to int64, maxBytes int, onSkip cache.Skipped,
	fn func([]change) error) (next int64, err error) {
	it, err := l.newIter(&pebble.IterOptions{
		LowerBound: historyKey(revision{main: from}), UpperBound: historyKey(revision{main: to + 1}),
	})
	if err != nil {
		return 0, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	var part []change
	partBytes := 0 // of its keys
	keys := r.interval()
	count, size, skipped, seen := 0, 0, 0, int64(0)
	for ok := it.First(); ok; ok = it.Next() {
		c, err := it.peekChange()
		if err != nil {
			return 0, err
		}
		if c.main != seen && (size >= maxBytes || count >= maxChunkChanges) {
			return c.main, fn(part)
		}
		if c.main != seen && onSkip != nil && skipped >= cache.SkipStep {
			if onSkip(skipped) {
				return c.main, fn(part)
			}
			skipped = 0
		}
		if len(part) == maxChunkChanges || partBytes >= maxChunkBytes {
			if err := fn(part); err != nil {
				return 0, err
			}
			part, partBytes = nil, 0
		}
		seen = c.main
		if !keys.Contains(c.key) {
			skipped++
			continue
		}
		c.key = bytes.Clone(c.key)
		part, partBytes, count = append(part, c), partBytes+len(c.key), count+1
		size += len(c.key) + max(int(c.sum.Length), estimatedRecordBytes)
	}
	if err := it.err(); err != nil {
		return 0, err
	}
	return to + 1, fn(part)
}

// estimatedRecordBytes is the least size assumed for a record that has not been
// read yet.
const estimatedRecordBytes = 512

// readRecordsUpTo reads the records of changes. The history is sorted by
// revision but records are sorted by key, so it reads them in key order with
// one iterator, which makes neighbours cheap. Only then their sizes are known:
// whenever they exceed maxBytes, it drops the newer half of the revisions,
// until one is left. It returns the changes that it kept.
func (l changeLog) readRecordsUpTo(changes []change, maxBytes int) (kept []change, err error) {
	order := inKeyOrder(changes, func(c change) bool { return !c.deleted })
	if len(order) == 0 {
		return changes, nil
	}
	it, err := l.spaceIter(spaceKeys)
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	var seek []byte
	size := 0
	for _, i := range order {
		if i >= len(changes) {
			continue
		}
		c := &changes[i]
		seek = appendVersionedKey(seek[:0], c.key, encodeVersion(c.main, false))
		c.record, err = l.readRecord(it, seek, c.revision)
		if err != nil {
			return nil, err
		}
		size += c.record.Size()
		for size > maxBytes && changes[0].main != changes[len(changes)-1].main {
			n := splitPoint(changes)
			for j := range changes[n:] {
				size -= changes[n+j].record.Size()
				changes[n+j].record = nil
			}
			changes = changes[:n]
		}
	}
	return changes, nil
}

// readRecord reads the record of a change, which is stored under the key seek.
func (l changeLog) readRecord(it diskIter, seek []byte, rev revision) (codec.Stored, error) {
	if it.SeekGE(seek) && bytes.Equal(it.Key(), seek) {
		return it.cloneRecord()
	}
	if err := it.Error(); err != nil {
		return nil, l.db.ReadFailed(err)
	}
	if rev.main < l.compacted.Load() {
		return nil, ErrCompacted
	}
	return nil, l.db.ReadFailed(fmt.Errorf("%w: revision %d.%d has no record", codec.ErrCorrupt, rev.main, rev.sub))
}

// splitPoint returns the index of the revision boundary that is nearest to the
// middle.
func splitPoint(changes []change) int {
	half := len(changes) / 2
	main := changes[half].main
	if n := slices.IndexFunc(changes, func(c change) bool { return c.main == main }); n > 0 {
		return n
	}
	return slices.IndexFunc(changes, func(c change) bool { return c.main > main })
}

// inKeyOrder returns the indexes of the wanted changes by key, then newest first, which
// is the order of the records on disk.
func inKeyOrder(changes []change, wanted func(change) bool) (order []int) {
	for i, c := range changes {
		if wanted(c) {
			order = append(order, i)
		}
	}
	slices.SortFunc(order, func(i, j int) int {
		a, b := &changes[i], &changes[j]
		return cmp.Or(bytes.Compare(a.key, b.key), cmp.Compare(b.main, a.main))
	})
	return order
}

// changesOfKey reads about maxBytes of a single key's changes in [from, to], with their
// records. The versions of one key are stored in order, so it needs neither the history nor
// a versionWalk, and reads nothing that it does not return.
func (l changeLog) changesOfKey(r Range, from, to int64, maxBytes int) (changes []change, next int64, err error) {
	key := r.Key
	it, err := l.newIter(&pebble.IterOptions{ // newest first
		LowerBound: appendVersionedKey(nil, key, seekVersion(to)),
		UpperBound: appendVersionedKey(nil, key, seekVersion(max(from, 1)-1)),
	})
	if err != nil {
		return nil, 0, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	size := 0
	for ok := it.Last(); ok; ok = it.Prev() {
		_, main, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return nil, 0, l.db.ReadFailed(err)
		}
		if size >= maxBytes && size > 0 {
			return changes, main, nil
		}
		c := change{main: main, key: key, deleted: deleted}
		if !deleted {
			c.record, err = it.cloneRecord()
			if err != nil {
				return nil, 0, err
			}
		}
		changes = append(changes, c)
		size += len(key) + c.record.Size()
	}
	return changes, to + 1, it.err()
}

// readHistoryStep reads up to compactionStep history entries, from a revision
// up to rev.
func (l changeLog) readHistoryStep(from revision, rev int64) (changes []change, next revision, err error) {
	it, err := l.newIter(&pebble.IterOptions{
		LowerBound: historyKey(from),
		UpperBound: historyKey(revision{main: rev + 1}),
	})
	if err != nil {
		return nil, from, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	for ok := it.First(); ok; ok = it.Next() {
		c, err := it.change()
		if err != nil {
			return nil, from, err
		}
		if len(changes) == compactionStep {
			return changes, c.revision, nil
		}
		changes = append(changes, c)
	}
	return changes, revision{main: rev + 1}, it.err()
}

// previousVersions returns, for each change, the version of its key before it;
// the zero value means that there is none. It does not look before a creation: that could
// only find a tombstone, which has a history entry of its own.
func (l changeLog) previousVersions(changes []change) (found []oldVersion, err error) {
	found = make([]oldVersion, len(changes))
	it, err := l.spaceIter(spaceKeys)
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	var seek []byte
	for _, i := range inKeyOrder(changes, func(c change) bool { return !c.created }) {
		c := changes[i]
		seek = appendVersionedKey(seek[:0], c.key, seekVersion(c.main-1))
		if !it.SeekGE(seek) {
			if err := it.Error(); err != nil {
				return nil, l.db.ReadFailed(err)
			}
			continue
		}
		key, main, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return nil, l.db.ReadFailed(err)
		}
		if !bytes.Equal(key, c.key) {
			continue
		}
		found[i], err = it.oldVersionAt(main, deleted)
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}
