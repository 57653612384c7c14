// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"slices"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv/internal/eventcache"
	"github.com/cleatd/cleat/kv/internal/keyset"
)

// largeDelete is a deletion of so many keys that it has one entry, instead of one for each
// key, in the batch, in its reader and in the event cache. Commit writes its tombstones
// straight to tables (see ingest.go). Reads and stored data are the same as after a small one.
type largeDelete struct {
	first revision // of the first key; the others have the next sub-revisions
	keys  keyset.List
}

const (
	// tombstoneOverhead is about what a deletion writes, beside its key twice.
	tombstoneOverhead = 40
	// Several deletions of a batch count together, if each has at least this fraction of
	// Options.LargeDeleteBytes. Reads of the batch search each one.
	leastLargeDeleteShare = 16
)

// DeleteKeys is [Txn.Delete] for a caller that needs only the number of keys, and their
// leases. A large range takes less memory than its keys have bytes. detach is called for each
// key with a lease; it must not keep the key, and may use only the batch's side tables.
func (t *Txn) DeleteKeys(r Range, detach func(key []byte, lease int64)) (deleted int) {
	b := t.batch
	d, size := &largeDelete{first: revision{t.base + 1, t.sub}}, 0
	err := b.store.batchReader.walk(r, t.Revision(), b.compacted, func(k Visited) error {
		if !k.Exists {
			return nil
		}
		lease, err := k.lease()
		if lease != 0 {
			detach(k.Key, lease)
		}
		d.keys.Add(k.Key)
		size += 2*len(k.Key) + tombstoneOverhead
		return err
	})
	if b.keepError(err) != nil { // Commit returns it
		return 0
	}
	if b.deletedBytes += size; t.isLarge(size) {
		t.writeLarge(d)
		b.largeBytes += size
		return d.keys.Len()
	}
	t.reserve(d.keys.Len())
	for key := range d.keys.Within(r.interval()) {
		t.write(key, nil, nil)
	}
	return d.keys.Len()
}

// isLarge reports whether a delete of this size bypasses the memtable. None does while the
// store is salvaged, because an ingestion reads the existing tables, which may be corrupt.
func (t *Txn) isLarge(size int) bool {
	s := t.batch.store
	return t.batch.deletedBytes >= s.largeDeleteBytes && size > s.largeDeleteBytes/leastLargeDeleteShare && t.changed == nil && !s.Salvaging()
}

func (t *Txn) writeLarge(d *largeDelete) {
	b := t.batch
	b.store.batchReader.addLargeDelete(d)
	event := eventcache.NewEvent(d.keys.Last(), d.first.main, true, nil)
	event.Large = &d.keys
	b.events, b.uncountable = append(b.events, event), true
	t.sub += uint32(d.keys.Len())
}

// largeDeletes are those of one batch, oldest first.
type largeDeletes []*largeDelete

// revisionOf returns the first revision at which they delete a key, or zero.
func (all largeDeletes) revisionOf(key []byte) int64 {
	for _, d := range all {
		if d.keys.Overlaps(keyrange.Of(key, nil)) {
			return d.first.main
		}
	}
	return 0
}

func (all largeDeletes) within(r Range) largeDeletes {
	return slices.DeleteFunc(slices.Clone(all), func(d *largeDelete) bool { return !d.keys.Overlaps(r.interval()) })
}
