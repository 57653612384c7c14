// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// Visited is a key that a visit finds. It is valid only during the call that
// receives it.
type Visited struct {
	Key []byte
	// Exists is false for a key that is missing at the visited revision, but
	// was changed at or after the compact revision. Skipping it takes time, too.
	// Older tombstones are left out: the compactor may have removed them.
	Exists bool

	record codec.Stored // nil: the record is under the iterator
	it     diskIter
}

// Record reads the record of a key that exists. It copies only a compressed one.
func (v Visited) Record() (Record, error) {
	record, err := v.stored(true)
	if err != nil {
		return nil, err
	}
	return expand(v.it.db, record)
}

// Head is Record for callers who do not need the value, which the result may lack. size is
// that of the whole record.
func (v Visited) Head() (head Record, size int, err error) {
	h, err := v.head()
	return h.record.Head(), h.size(), err
}

// lease returns the lease ID of an existing key.
func (v Visited) lease() (int64, error) {
	if v.record == nil && hasAttribute(v.it.Iterator, withoutLease) {
		return 0, nil
	}
	h, err := v.head()
	return h.record.Head().Lease(), err
}

// stored returns the record with or without its value.
func (v Visited) stored(withValue bool) (codec.Stored, error) {
	h, err := v.head()
	switch {
	case err != nil:
		return nil, err
	case withValue:
		return v.it.whole(h)
	}
	return h.record.WithoutValue(), nil
}

func (v Visited) head() (head, error) {
	if v.record != nil {
		return head{record: v.record}, nil
	}
	return v.it.head()
}

// Visit calls fn for the keys of r at a revision, in key order and including the
// transaction's own changes; zero or less is the current revision. It holds no
// record in memory. The calls depend only on the history and its compact
// revision, not on the progress of the compactor, on caches or on how
// transactions were batched. fn may use only the batch's side tables. Visit fails with
// ErrCompacted, ErrFuture or fn's error.
func (t *Txn) Visit(r Range, rev int64, fn func(Visited) error) error {
	main, err := ReadOptions{Revision: rev}.readRevision(t.Revision(), t.batch.compacted)
	if err != nil {
		return err
	}
	return t.batch.store.batchReader.walk(r, main, t.batch.compacted, fn)
}

// Visit is [Txn.Visit] for the committed keys.
func (s *Store) Visit(r Range, rev int64, fn func(Visited) error) (err error) {
	current := s.Revision()
	it, err := s.source().keysIter(r)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	// A compaction may have happened before the iterator was created.
	return it.visit(r, rev, current, s.Compacted(), fn)
}

// Visit is [Store.Visit] on the view. No later compaction affects it.
func (v *View) Visit(r Range, rev int64, fn func(Visited) error) (err error) {
	it, err := v.source().keysIter(r)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	return it.visit(r, rev, v.revision, v.compacted, fn)
}

func (it diskIter) visit(r Range, rev, current, compacted int64, fn func(Visited) error) error {
	if rev <= 0 {
		rev = current
	}
	if _, err := (ReadOptions{Revision: rev}).readRevision(current, compacted); err != nil {
		return err
	}
	return it.walkVersions(r, rev, nil, func(key []byte, newest int64, exists bool) error {
		if !exists && newest < compacted {
			return nil
		}
		return fn(Visited{Key: key, Exists: exists, it: it})
	})
}
