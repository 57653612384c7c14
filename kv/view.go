// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/internal/compressed"
	"github.com/cleatd/cleat/kv/internal/codec"
)

// View is a read-only view of the store at one moment, for reading all of it.
// It keeps Pebble's files of that moment on the disk until Close, and does not
// block writers. One goroutine uses it at a time.
type View struct {
	it        diskIter // only cloned, never moved, after View
	revision  int64
	compacted int64
	applied   uint64
	saved     int64 // see metaSaved

	salvaged bool // see SalvageView
	// lost is called with the unreadable ranges of a salvaged view, and is nil if the view is whole.
	// It is a pointer so that View stays comparable.
	lost *func(Range)
}

// View returns a view of the store after the newest commit.
func (s *Store) View() (*View, error) { return s.view(s.source()) }

// BackgroundView is View for a reader that can give up, such as a backup. Its reads fail with
// ErrUnreadable instead of stopping the store.
func (s *Store) BackgroundView() (*View, error) { return s.view(s.backgroundSource()) }

func (s *Store) view(src source) (*View, error) {
	if err := s.db.Err(); err != nil {
		return nil, err
	}
	it, err := src.newIter(nil)
	if err != nil {
		return nil, err
	}
	v := &View{it: it}
	v.revision, err = it.number(metaRevision, 1)
	if err == nil {
		v.compacted, err = it.number(metaCompacted, -1)
	}
	if err == nil {
		v.saved, err = it.number(metaSaved, 0)
	}
	if err == nil {
		v.applied, err = it.appliedIndex()
	}
	if err != nil {
		return nil, cmp.Or(err, it.Close())
	}
	return v, nil
}

// Revision returns the current revision of the view.
func (v *View) Revision() int64 { return v.revision }

// Compacted returns the compact revision of the view, as [Store.Compacted].
func (v *View) Compacted() int64 { return v.compacted }

// Index returns the log index of the newest commit.
func (v *View) Index() uint64 { return v.applied }

// Close releases the files.
func (v *View) Close() error { return v.it.Close() }

// Scan is [Store.Scan] on the view.
func (v *View) Scan(table byte, prefix []byte, fn func(key, value []byte) error) error {
	return v.source().scan(table, prefix, fn)
}

// Range is [Store.Range] on the view, without caches. No later compaction affects
// it.
func (v *View) Range(r Range, o ReadOptions) (_ Result, err error) {
	main, err := o.readRevision(v.revision, v.compacted)
	if err != nil {
		return Result{Revision: v.revision}, err
	}
	it, err := v.source().keysIter(r)
	if err != nil {
		return Result{Revision: v.revision}, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	c := newCollector(v.it.db, o)
	if err := c.collect(it, r, main); err != nil {
		return Result{Revision: v.revision}, err
	}
	return c.result(v.revision), nil
}

func (v *View) source() source { return source{db: v.it.db, view: v.it.Iterator} }

// MaxSize returns an upper bound for the bytes of all keys and values, from
// Pebble's statistics. It includes compacted versions that are not deleted yet.
func (v *View) MaxSize() (int64, error) {
	stored, err := v.MaxPackedSize()
	return min(stored+v.saved, stored*compressed.MaxRatio), err
}

// MaxPackedSize is [View.MaxSize] for values that stay compressed.
func (v *View) MaxPackedSize() (int64, error) {
	levels, err := v.it.db.SSTables(pebble.WithProperties())
	if err != nil && v.salvaged {
		return 0, nil // unknown
	}
	if err != nil {
		return 0, v.it.db.ReadFailed(err)
	}
	size := uint64(0)
	for _, tables := range levels {
		for _, t := range tables {
			size += t.Properties.RawKeySize + t.Properties.RawValueSize
		}
	}
	m := v.it.db.Metrics()
	return int64(size + m.BlobFiles.ValueSize + m.MemTable.Size), nil
}

// Change is one version of a key, or its deletion, which has no record.
type Change struct {
	Main    int64
	Sub     uint32
	Deleted bool
	Key     []byte
	Record  Record
}

// Changes calls fn for the history since the compaction: all later changes, and
// the newest version of each key before it, as a compaction keeps them. The
// order is by key, newest first. The slices are valid only during the call. An
// error from fn stops it.
func (v *View) Changes(fn func(Change) error) error {
	var buffer []byte
	return v.PackedChanges(func(c Change, r PackedRecord) (err error) {
		c.Record, err = expandIn(v.it.db, &buffer, codec.Stored(r))
		if err != nil {
			return err
		}
		return fn(c)
	})
}

// PackedRecord is a [Record], or a shorter form of one that only this process may read.
type PackedRecord []byte

// Len returns the length of the Record.
func (p PackedRecord) Len() (int, error) {
	r, err := codec.ParseStored(p)
	return r.Size(), err
}

// AppendTo appends the Record.
func (p PackedRecord) AppendTo(dst []byte) ([]byte, error) {
	r, err := codec.ParseStored(p)
	if err != nil {
		return nil, err
	}
	return r.AppendTo(dst)
}

// PackedChanges is [View.Changes] with a packed record instead of the change's own.
func (v *View) PackedChanges(fn func(Change, PackedRecord) error) (err error) {
	if v.lost != nil {
		return v.newestChanges(fn)
	}
	it, err := v.source().spaceIter(spaceKeys)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	var last []byte
	compacted := false // a version at or before the compaction was seen
	for ok := it.First(); ok; ok = it.Next() {
		key, main, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return it.db.ReadFailed(err)
		}
		if !bytes.Equal(key, last) {
			last, compacted = append(last[:0], key...), false
		}
		if main <= v.compacted {
			if compacted {
				continue
			}
			compacted = true
			if deleted && main < v.compacted {
				continue
			}
		}
		sub, record, err := it.intactRecord()
		if err != nil {
			return err
		}
		if err := fn(Change{Main: main, Sub: sub, Deleted: deleted, Key: key}, record); err != nil {
			return err
		}
	}
	return it.err()
}

// intactRecord is record with the sub-revision. It verifies a compressed value.
func (it diskIter) intactRecord() (sub uint32, _ PackedRecord, err error) {
	h, err := it.head()
	if err != nil {
		return 0, nil, err
	}
	stored, err := it.whole(h)
	if err != nil {
		return 0, nil, err
	}
	if _, value := stored.Split(); value != nil && !value.Intact() {
		_, err = expand(it.db, stored) // it succeeds if only that checksum is wrong
	}
	return h.sub, PackedRecord(stored), err
}
