// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cleatd/cleat/internal/compressed"
	"github.com/cleatd/cleat/kv/internal/cache"
	"github.com/cleatd/cleat/kv/internal/codec"
)

// Txn is one transaction of a Batch. All its changes have the same revision, and it may change a
// key only once, unless [Txn.AllowRepeats] was called. Each transaction sees the changes of those
// before it.
type Txn struct {
	batch *Batch
	base  int64 // the revision before the transaction
	sub   uint32

	ranges int

	repeated func(key []byte) bool // see AllowRepeatsOf; nil: no key
	changed  map[string]lastChange // the last changes of the repeated keys; End writes them
}

// lastChange locates the last change of a key that the transaction may change again.
type lastChange struct {
	event int // the index in batch.events
	sub   uint32
}

// Begin starts a transaction; End ends it.
func (b *Batch) Begin() *Txn { return &Txn{batch: b, base: b.revision} }

// AllowRepeats lets the transaction change a key several times; it is called
// before the first change. A key has one version at a revision, so only its last
// change is stored and reported to watchers, in the place of the first.
func (t *Txn) AllowRepeats() { t.AllowRepeatsOf(func([]byte) bool { return true }) }

// AllowRepeatsOf is [Txn.AllowRepeats] for the keys that the transaction may put, for which
// put is true. The other keys can be part of a large delete.
func (t *Txn) AllowRepeatsOf(put func(key []byte) bool) {
	t.repeated, t.changed = put, make(map[string]lastChange)
}

func (t *Txn) mayRepeat(key []byte) bool { return t.repeated != nil && t.repeated(key) }

// Revision returns the revision for the response header: the new one if the
// transaction has changed something, otherwise the current one.
func (t *Txn) Revision() int64 {
	if t.sub > 0 {
		return t.base + 1
	}
	return t.base
}

// Compacted is [Store.Compacted] including the batch's own compactions.
func (t *Txn) Compacted() int64 { return t.batch.compacted }

// End closes the transaction and returns Revision.
func (t *Txn) End() int64 {
	if t.changed != nil {
		for _, c := range slices.SortedFunc(maps.Values(t.changed), func(a, b lastChange) int { return a.event - b.event }) {
			e := t.batch.events[c.event]
			entry := historyEntry{key: e.Record.Head().Key(), deleted: e.Deleted} // version 1 may replace a record here
			t.batch.storeVersion(revision{t.base + 1, c.sub}, entry, e.Record)
		}
	}
	t.batch.revision = t.Revision()
	if t.sub > 0 && int(t.sub)+t.ranges > 1 {
		t.batch.txns++
	}
	return t.batch.revision
}

// Latest returns the newest record of a key, including the transaction's own
// changes.
func (t *Txn) Latest(key []byte) (Record, bool) {
	r, err := expand(t.batch.store.db, t.latest(key, false))
	_ = t.batch.keepError(err) // Commit returns it
	return r, r != nil
}

// LatestHead is [Txn.Latest] for callers who do not need the value, which takes
// longer to read. The record may lack it.
func (t *Txn) LatestHead(key []byte) (Record, bool) {
	r := t.latest(key, true).Head()
	return r, r != nil
}

// LatestSize returns the length of the result of [Txn.Latest], without expanding it.
func (t *Txn) LatestSize(key []byte) int { return t.latest(key, false).Size() }

func (t *Txn) latest(key []byte, headOnly bool) codec.Stored {
	r, err := t.batch.store.batchReader.latest(key, headOnly)
	_ = t.batch.keepError(err) // Commit returns it
	return r
}

// Put stores a value and returns the record that it replaces, or nil. That record
// may lack its value. Put does not keep key and value.
func (t *Txn) Put(key, value []byte, lease int64) (previous Record) {
	replaced := t.latest(key, true)
	t.write(key, codec.Stored(t.nextRecord(replaced.Head(), key, value, lease)), replaced)
	return replaced.Head()
}

// PutCompressed is [Txn.Put] for a value that stays compressed until it is read. It implies
// [Batch.Upgrade] to FormatCompressed.
func (t *Txn) PutCompressed(key []byte, value compressed.Value, lease int64) (previous Record) {
	t.batch.Upgrade(FormatCompressed)
	t.batch.saved += int64(value.Len() - len(value))
	replaced := t.latest(key, true)
	t.write(key, codec.NewCompressed(t.nextRecord(replaced.Head(), key, nil, lease), value), replaced)
	return replaced.Head()
}

func (t *Txn) nextRecord(previous Record, key, value []byte, lease int64) Record {
	main := t.base + 1
	if previous == nil {
		return NewRecord(key, value, main, main, 1, lease)
	}
	return NewRecord(key, value, previous.CreateRevision(), main, previous.Version()+1, lease)
}

// Delete removes the keys of a range and returns their last records in key
// order. It returns values only on request, because the range may be too large
// to hold twice in memory.
func (t *Txn) Delete(r Range, values bool) (removed []Record) {
	if len(r.End) == 0 {
		latest := t.LatestHead
		if values {
			latest = t.Latest
		}
		if record, found := latest(r.Key); found {
			removed = append(removed, record)
		}
	} else {
		var copies frames
		_ = t.batch.keepError(t.batch.store.batchReader.walk(r, t.Revision(), t.batch.compacted, func(k Visited) error {
			if !k.Exists {
				return nil
			}
			record, err := k.stored(values)
			if err != nil {
				return err
			}
			copied, err := copies.add(record)
			if err != nil {
				return t.batch.store.db.ReadFailed(err)
			}
			removed = append(removed, copied)
			return nil
		})) // Commit returns it
		t.batch.reserve(len(removed))
	}
	for _, record := range removed {
		t.write(record.Key(), nil, nil)
	}
	return removed
}

// reserve makes room for many changes.
func (b *Batch) reserve(changes int) {
	b.store.batchReader.reserve(changes)
	b.events = slices.Grow(b.events, changes)
}

// write adds a new version of a key; a nil record deletes it. A put passes the record
// that it replaces, if there is one, with or without its value.
func (t *Txn) write(key []byte, record, replaced codec.Stored) {
	b, deleted := t.batch, record == nil
	if !t.mayRepeat(key) {
		entry := historyEntry{key: key, deleted: deleted, created: !deleted && replaced == nil}
		b.addChange(revision{t.base + 1, t.sub}, entry, record)
		t.sub++
		return
	}
	event := cache.NewEvent(key, t.base+1, deleted, record)
	b.store.batchReader.addPending(key, codec.Version{Main: t.base + 1, Record: record})
	if c, repeated := t.changed[string(key)]; repeated {
		b.events[c.event], b.uncountable = event, true
		return
	}
	t.changed[string(key)] = lastChange{len(b.events), t.sub}
	b.events = append(b.events, event)
	t.sub++
}

// addChange stores a version, and shows it to the batch's reads and to watchers.
func (b *Batch) addChange(at revision, entry historyEntry, record codec.Stored) {
	b.store.batchReader.addPending(entry.key, codec.Version{Main: at.main, Record: record})
	b.storeVersion(at, entry, record)
	b.events = append(b.events, cache.NewEvent(entry.key, at.main, entry.deleted, record))
}

// maxHistoryApart limits the size of Batch.history in bytes, because Commit copies it, and a batch
// may delete millions of keys.
const maxHistoryApart = 1 << 20

// storeVersion writes one version of a key. The history's part is kept apart until
// Commit: Pebble adds keys that follow one another much faster.
func (b *Batch) storeVersion(at revision, entry historyEntry, record codec.Stored) {
	b.store.batchSteps.Add(1)
	if entry.deleted {
		record = nil
	}
	if observe := b.store.observer.Load(); observe != nil {
		(*observe)(entry.key, record.ValueLen())
	}
	if b.format >= FormatCompressed {
		entry.sum = record.Checksum()
	}
	setVersion(b.batch, b.format, entry.key, at, entry.deleted, record)
	history := b.history
	if history.Len() > maxHistoryApart {
		history = b.batch
	}
	op := history.SetDeferred(historyKeySize, entry.size())
	appendHistoryKey(op.Key[:0], at)
	entry.appendTo(op.Value[:0])
}

// Range reads including the transaction's own changes. Result.Revision is
// Revision.
func (t *Txn) Range(r Range, o ReadOptions) (Result, error) {
	t.ranges++
	t.batch.store.metrics.ranges.Inc()
	rev := t.Revision()
	main, err := o.readRevision(rev, t.batch.compacted)
	if err != nil {
		return Result{Revision: rev}, err
	}
	c := newCollector(t.batch.store.db, o)
	if len(r.End) == 0 && main == rev {
		if record := t.latest(r.Key, !o.needsValues()); record != nil {
			err = c.add(Visited{record: record})
		}
	} else {
		err = t.batch.store.batchReader.walk(r, main, t.batch.compacted, func(k Visited) error {
			if !k.Exists {
				return nil
			}
			return c.add(k)
		})
		err = cmp.Or(err, c.completeTop(t.batch.store.batchReader.iter))
	}
	if err != nil {
		return Result{Revision: rev}, t.batch.keepError(err)
	}
	return c.result(rev), nil
}
