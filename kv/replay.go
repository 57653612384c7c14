// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"iter"
	"slices"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// Replay adds a change from another store, with the revisions that it has there.
// Changes come in order and above the batch's revision; replayed is false for one
// that does not, and nothing has changed then. It returns the record that the
// change replaces, or nil. It keeps the change's record.
//
// As with a [Loader], compacted changes may be missing, and an empty key with an
// empty record is a revision without changes.
func (b *Batch) Replay(c Change) (previous Record, replayed bool) {
	replayed = b.ReplayAll(slices.Values([]Change{c}), func(_ Change, replaced Record) { previous = replaced })
	return previous, replayed
}

// ReplayAll is [Batch.Replay] for many changes, with the limited memory of [Txn.DeleteKeys]
// for deletions. It calls each with every change and the record that it replaces, and stops
// at the first change that is out of order. changes may reuse the memory of keys. Both may
// use only the batch's side tables.
func (b *Batch) ReplayAll(changes iter.Seq[Change], each func(c Change, previous Record)) (replayed bool) {
	r := replayer{batch: b}
	defer r.endDelete()
	for c := range changes {
		if c.Main < b.revision || c.Main == b.revision && (b.replayed.main != c.Main || c.Sub <= b.replayed.sub) {
			return false
		}
		previous, err := r.add(c)
		if b.keepError(err) != nil { // Commit returns it
			break
		}
		each(c, previous)
	}
	return true
}

// replayer collects consecutive deletions of ascending keys in lists.
type replayer struct {
	batch *Batch
	open  largeDelete // the list that is being filled; its keys are nil if there is none
}

func (r *replayer) add(c Change) (previous Record, err error) {
	b, at := r.batch, revision{c.Main, c.Sub}
	next := at == revision{b.replayed.main, b.replayed.sub + 1}
	if r.open.keys != nil && (!c.Deleted || !next || bytes.Compare(c.Key, r.open.keys.Last()) <= 0) {
		r.endDelete() // so that latest sees it
	}
	reader := b.store.batchReader
	replaced, err := reader.latest(c.Key, false)
	if err == nil {
		previous, err = expand(b.store.db, replaced)
	}
	if err != nil {
		return nil, err
	}
	if c.Deleted && len(c.Key) > 0 && !reader.isPending(c.Key) && reader.deletes.revisionOf(c.Key) == 0 {
		if r.open.keys == nil {
			r.open = b.newDelete()
			r.open.first = at
		}
		b.addDeleted(r.open.keys, c.Key)
	} else {
		r.endDelete()
		r.write(c)
	}
	follows := c.Main == b.revision+1 && c.Sub == 0 || c.Main == b.revision && c.Sub == b.replayed.sub+1
	b.incomplete = b.incomplete || !follows
	b.replayed, b.revision, b.uncountable = at, c.Main, true
	return previous, nil
}

func (r *replayer) write(c Change) {
	b, record := r.batch, codec.Stored(c.Record)
	if c.Deleted {
		record = nil
	}
	b.addChange(revision{c.Main, c.Sub}, historyEntry{key: c.Key, deleted: c.Deleted}, record)
	if len(c.Key) == 0 { // a revision without changes has no event
		b.events = b.events[:len(b.events)-1]
	}
}

func (r *replayer) endDelete() {
	if r.open.keys != nil {
		r.open.keys.Seal()
		r.batch.writeDelete(r.open)
		r.open = largeDelete{}
	}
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
