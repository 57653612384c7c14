// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"github.com/cleatd/cleat/kv/internal/codec"
	"github.com/cleatd/cleat/kv/internal/eventcache"
)

// Replay adds a change from another store, with the revisions that it has there.
// Changes come in order and above the batch's revision; replayed is false for one
// that does not, and nothing has changed then. It returns the record that the
// change replaces, or nil. It keeps the change's record.
//
// As with a [Loader], compacted changes may be missing, and an empty key with an
// empty record is a revision without changes.
func (b *Batch) Replay(c Change) (previous Record, replayed bool) {
	if at := (revision{c.Main, c.Sub}); c.Main < b.revision || c.Main == b.revision && (b.replayed.main != c.Main || at.sub <= b.replayed.sub) {
		return nil, false
	}
	replaced, err := b.store.batchReader.latest(c.Key, false)
	if err == nil {
		previous, err = expand(b.store.db, replaced)
	}
	if err != nil {
		_ = b.keepError(err) // Commit returns it
		return nil, true
	}
	record := codec.Stored(c.Record)
	if c.Deleted {
		record = nil
	}
	b.storeVersion(revision{c.Main, c.Sub}, historyEntry{key: c.Key, deleted: c.Deleted}, record)
	b.store.batchReader.addPending(c.Key, codec.Version{Main: c.Main, Record: record})
	follows := c.Main == b.revision+1 && c.Sub == 0 || c.Main == b.revision && c.Sub == b.replayed.sub+1
	b.incomplete = b.incomplete || !follows
	if len(c.Key) > 0 {
		b.events = append(b.events, eventcache.NewEvent(c.Key, c.Main, c.Deleted, record))
	}
	b.replayed, b.revision, b.uncountable = revision{c.Main, c.Sub}, c.Main, true
	return previous, true
}

// MarkIncomplete notes that the replayed history lacks changes, which the revisions
// alone need not show. The caller compacts it in the same batch.
func (b *Batch) MarkIncomplete() { b.incomplete = true }

// CompactReplayed is [Batch.Compact] for the compact revision of the other store. It
// may be above the newest change, which was a deletion then. Some of the versions that
// HashKV counts at that revision may be missing here, so their checksum stays unknown.
func (b *Batch) CompactReplayed(rev int64) (done <-chan struct{}, err error) {
	b.incomplete = b.incomplete || rev > b.revision
	b.revision = max(b.revision, rev)
	return b.compactFrom(rev, unknownRevision)
}
