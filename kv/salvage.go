// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"os"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/kv/internal/engine"
)

// Salvage opens the store in source, which it only reads, in ever older versions: the newest
// that its manifest describes, those whose files still exist, and an empty one. A version
// from before a corrupt file was written may be intact, and the log may have the rest.
//
// The stores behave as with [SalvageFile], and write below o.Dir. The caller closes them. A
// store that comes with ErrUnreadable does not know its revision and its applied index, so
// nothing may be written to it. Other errors come without a store.
func Salvage(source string, o Options) iter.Seq2[*Store, error] {
	return func(yield func(*Store, error) bool) {
		if err := engine.CheckFiles(vfs.Default, source); errors.Is(err, ErrFormat) || errors.Is(err, os.ErrPermission) {
			yield(nil, err)
			return
		}
		for _, version := range append(engine.Overlays(source), nil) {
			if !yield(openVersion(version, o)) {
				return
			}
		}
	}
}

func openVersion(version *engine.Overlay, o Options) (s *Store, err error) {
	o.Dir, err = os.MkdirTemp(o.Dir, "state")
	if err == nil && version != nil {
		o.FS, o.overlay = version, true
		err = version.Populate(vfs.Default, o.Dir)
	}
	if err == nil {
		s, err = Open(o)
	}
	if err != nil {
		return nil, err
	}
	return s, s.metaError
}

// SalvageView is View for a store of [Salvage] that nobody writes to. It reads all keys. If
// any version is unreadable, whole is false, and the view is compacted at its revision: it has
// only the keys whose newest version is readable, and [View.Changes] calls lost with ranges
// that cover the others. An older version never takes the place of a lost one.
func (s *Store) SalvageView(ctx context.Context, lost func(Range)) (v *View, whole bool, err error) {
	it, err := s.source().newIter(nil)
	if err != nil {
		return nil, false, err
	}
	v = &View{it: it, revision: s.Revision(), compacted: s.Compacted(), applied: s.AppliedIndex(), salvaged: true}
	if s.metaError != nil || v.PackedChanges(func(Change, PackedRecord) error { return ctx.Err() }) != nil {
		v.lost, v.compacted = &lost, v.revision
	}
	if err := ctx.Err(); err != nil {
		return nil, false, errors.Join(err, v.Close())
	}
	return v, v.lost == nil, nil
}

// newestChanges is PackedChanges for a view that is not whole.
func (v *View) newestChanges(fn func(Change, PackedRecord) error) error {
	for from := []byte{}; from != nil; {
		it, err := v.iterBetween(from, nil)
		if err != nil {
			return err
		}
		var lostKey []byte
		for ok := it.First(); ok; ok = it.NextPrefix() {
			key, main, deleted, err := decodeVersionedKey(it.Key())
			if err != nil {
				return errors.Join(err, it.Close())
			}
			from = append(append(from[:0], key...), 0)
			v.revision = max(v.revision, main) // the store may not know it
			v.compacted = v.revision
			if deleted || len(key) == 0 {
				continue
			}
			sub, record, err := it.intactRecord()
			if err != nil {
				lostKey = bytes.Clone(key)
				break
			}
			if err := fn(Change{Main: main, Sub: sub, Key: key}, record); err != nil {
				return cmp.Or(err, it.Close())
			}
		}
		switch err := it.Close(); {
		case lostKey != nil:
			(*v.lost)(Range{Key: lostKey})
		case err == nil:
			return nil
		default:
			next := v.nextReadable(from)
			(*v.lost)(lostRange(from, next))
			from = bytes.Clone(next)
		}
	}
	return nil
}

func lostRange(from, to []byte) Range {
	if to == nil {
		to = []byte{0}
	}
	return Range{Key: from, End: to}
}

// nextReadable returns the key after an unreadable block at from, or nil if there is none.
// Pebble does not tell where the block ends. So it finds a readable place, and goes back
// from there until the reads fail.
func (v *View) nextReadable(from []byte) []byte {
	next := v.gallop(from)
	it, err := v.iterBetween(from, next)
	if err != nil {
		return next
	}
	defer it.Close() // its error is expected
	for ok := it.Last(); ok; ok = it.Prev() {
		if key, _, _, err := decodeVersionedKey(it.Key()); err == nil && bytes.Compare(key, from) > 0 {
			next = bytes.Clone(key)
		}
	}
	return next
}

// gallop seeks to ever more distant keys after from, and returns the first for which that
// succeeds, or nil.
func (v *View) gallop(from []byte) []byte {
	const maxDepth = 256
	padded := append(slices.Clip(from), 0)
	for depth := min(len(from), maxDepth); depth >= 0; depth-- {
		for step := 1; int(padded[depth])+step <= 0xff; step *= 2 {
			key := append(bytes.Clone(padded[:depth]), padded[depth]+byte(step))
			if it, err := v.iterBetween(key, nil); err == nil {
				it.First()
				if it.Close() == nil {
					return key
				}
			}
		}
	}
	return nil
}

// iterBetween returns an iterator over the versions of keys. A nil to means no upper bound.
func (v *View) iterBetween(from, to []byte) (diskIter, error) {
	o := &pebble.IterOptions{LowerBound: appendPrefix(nil, from), UpperBound: []byte{spaceKeys + 1, 0}}
	if to != nil {
		o.UpperBound = appendPrefix(nil, to)
	}
	return v.source().newIter(o)
}
