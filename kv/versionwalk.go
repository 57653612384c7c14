// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/cleatd/cleat/kv/internal/cache"
)

// The changes of a range can be found in two orders. A scan of the history skips the changes of
// all other keys. A walk over the range's versions skips its keys that have not changed. Either
// may be shorter by orders of magnitude, and nothing tells which beforehand. So they race:
// a scan that skips changes lets the walk take some steps, and the first to finish has the result.
// A read thus costs a small multiple of the cheaper order, and a scan that skips little starts no walk.
// The walk is bounded, so for a range of more than about 5,000 keys the scan does all the work.
//
// Both find the same changes: each history entry has exactly one version, which is written in the
// same batch, and the compactor deletes neither from the compact revision on.

const (
	// The walk gets one step whenever the scan has skipped this many changes on disk, or in the event
	// cache.
	diskSkipsPerStep, cacheSkipsPerStep = 4, 16
	// After fastWalkSteps, the range is probably large and the scan will finish first. The walk then
	// takes only one in slowWalkFactor of its steps, so that it adds little to the scan.
	fastWalkSteps, slowWalkFactor = 2 << 10, 4
	// maxWalkSteps limits the work of one read. The scan then returns what it has.
	maxWalkSteps = 16 << 10
)

// versionWalk finds the changes of a range in [from, to] in the versions of its keys. If there
// are too many, it lowers to. The caller closes it.
type versionWalk struct {
	source   source
	keys     Range
	from, to int64
	maxBytes int

	it       diskIter // open from the first step on
	seek     []byte
	steps    int // the steps that the scan has granted, whether or not the walk took them
	found    []foundVersion
	keyBytes int // the total size of the keys in found

	finished bool // found is complete
	gaveUp   bool // the first revision alone has too many changes
	err      error
}

type foundVersion struct {
	change
	size int // estimated
}

// keepPace takes up to n steps, and reports whether the scan should stop.
func (w *versionWalk) keepPace(n int) (stop bool) {
	if w.steps == 0 {
		w.it, w.err = w.source.keysIter(w.keys)
		w.finished = w.err == nil && (w.keys.interval().Empty() || !w.it.First())
	}
	w.steps += n
	if w.steps-n >= fastWalkSteps {
		n /= slowWalkFactor
	}
	for ; n > 0 && w.err == nil && !w.finished && !w.gaveUp; n-- {
		w.err = w.step()
	}
	return w.err != nil || w.finished || w.steps >= maxWalkSteps
}

// step handles the version under the iterator, and moves on.
func (w *versionWalk) step() error {
	key, main, deleted, err := decodeVersionedKey(w.it.Key())
	if err != nil {
		return w.it.db.ReadFailed(err)
	}
	switch {
	case main < w.from:
		w.finished = !w.it.NextPrefix()
	case main > w.to:
		w.seek = appendVersionedKey(w.seek[:0], key, seekVersion(w.to))
		w.finished = !w.it.SeekGE(w.seek)
	default:
		v, err := w.it.oldVersionAt(main, deleted)
		if err != nil {
			return err
		}
		w.add(change{revision: v.revision, key: bytes.Clone(key), deleted: deleted}, v.size+v.largeSize)
		w.finished = !w.it.Next()
	}
	return nil
}

// add keeps a change. While there are too many, it drops the newer half of the revisions. So
// the result never contains a large revision.
func (w *versionWalk) add(c change, recordBytes int) {
	w.found = append(w.found, foundVersion{c, len(c.key) + max(recordBytes, estimatedRecordBytes)})
	w.keyBytes += len(c.key)
	for len(w.found) > cache.LargeEvents || w.keyBytes > maxChunkBytes {
		if w.to == w.from {
			w.found, w.gaveUp = nil, true
			return
		}
		w.to = w.from + (w.to-w.from)/2
		w.found = slices.DeleteFunc(w.found, func(v foundVersion) bool {
			if v.main > w.to {
				w.keyBytes -= len(v.key)
			}
			return v.main > w.to
		})
	}
}

// result returns about maxBytes of changes in order, without their records, and the first
// revision that they do not cover. That is from unless the walk has finished.
func (w *versionWalk) result() (changes []change, next int64) {
	if !w.finished || w.gaveUp {
		return nil, w.from
	}
	slices.SortFunc(w.found, func(a, b foundVersion) int {
		return cmp.Or(cmp.Compare(a.main, b.main), cmp.Compare(a.sub, b.sub))
	})
	size := 0
	for i, v := range w.found {
		if i > 0 && size >= w.maxBytes && v.main != w.found[i-1].main {
			return changes, v.main
		}
		changes, size = append(changes, v.change), size+v.size
	}
	return changes, w.to + 1
}

// close returns the walk's error. The result is valid only without one.
func (w *versionWalk) close() error {
	if w.it.Iterator == nil {
		return w.err
	}
	if w.err == nil {
		w.err = w.it.err()
	}
	return cmp.Or(w.err, w.it.Close())
}
