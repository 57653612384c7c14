// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"

	"github.com/cleatd/cleat/kv/internal/engine"
	"github.com/cleatd/cleat/kv/internal/keyset"
)

// ingestDir is the directory below the store's own in which a batch spills keys and builds tables.
const ingestDir = "ingest"

// ingest commits a batch with large deletes. It writes the whole batch into tables, which
// Pebble makes durable at once. Earlier batches are flushed first, or a crash could keep this
// one without them.
func (b *Batch) ingest() (err error) {
	s := b.store
	if err := s.Flush(); err != nil {
		return err
	}
	dir := s.db.Path(ingestDir)
	w := s.db.NewTableWriter(dir, engine.CommitCategory, uint64(s.db.Options.TargetFileSizes[0]))
	if err := s.db.FS.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	defer func() { _ = s.db.FS.RemoveAll(dir) }() // otherwise Open does
	if err := cmp.Or(b.writeTables(w), b.arenaError(), w.Close()); err != nil {
		return err
	}
	return w.Ingest()
}

func (b *Batch) writeTables(w *engine.TableWriter) error {
	points, ranges, err := sortedWrites(b.batch)
	if err != nil {
		return err
	}
	points = slices.DeleteFunc(points, func(p pointWrite) bool {
		return p.key[0] == spaceTables && b.removed.contains(p.key)
	})
	sources := []writeSource{func(next *pointWrite) bool {
		if len(points) == 0 {
			return false
		}
		*next, points = points[0], points[1:]
		return true
	}}
	if deletes := b.store.batchReader.deletes; deletes != nil {
		sources = append(sources, deletes.tombstones(), deletes.history())
	}
	if b.removed != nil {
		sources = append(sources, b.removed.writes())
	}
	starts := slices.Sorted(maps.Keys(ranges))
	for p := range mergeWrites(sources) {
		b.store.batchSteps.Add(1)
		if len(starts) > 0 && p.key[0] == spaceTables && string(p.key) >= starts[0] {
			w.TableBytes = math.MaxUint64 // tables must not overlap
		}
		if err := w.Add(p.key, p.value, p.deletes); err != nil {
			return err
		}
	}
	// The last table has all writes from the first range deletion on. Such a deletion deletes only older
	// data, and none of that table's own keys.
	for _, start := range starts {
		if err := w.DeleteRange([]byte(start), ranges[start]); err != nil {
			return err
		}
	}
	return nil
}

// pointWrite sets or deletes one of Pebble's keys.
type pointWrite struct {
	key, value []byte
	deletes    bool
}

func comparePoints(a, b pointWrite) int { return cockroachkvs.Compare(a.key, b.key) }

// sortedWrites returns the last write to each key of a batch, and the ends of its range
// deletions by their starts. All of them come from [Batch.DeleteBefore], so ranges with
// different starts do not overlap.
func sortedWrites(b *pebble.Batch) (points []pointWrite, ranges map[string][]byte, _ error) {
	points, ranges = make([]pointWrite, 0, b.Count()), map[string][]byte{}
	for r := b.Reader(); len(r) > 0; {
		kind, key, value, _, err := r.Next()
		switch {
		case err != nil:
			return nil, nil, err
		case kind == pebble.InternalKeyKindSet, kind == pebble.InternalKeyKindDelete:
			points = append(points, pointWrite{key, value, kind == pebble.InternalKeyKindDelete})
		case kind != pebble.InternalKeyKindRangeDelete:
			return nil, nil, fmt.Errorf("a batch has a write of kind %s", kind)
		case cockroachkvs.Compare(key, value) < 0:
			points = slices.DeleteFunc(points, func(p pointWrite) bool {
				return cockroachkvs.Compare(key, p.key) <= 0 && cockroachkvs.Compare(p.key, value) < 0
			})
			if end, known := ranges[string(key)]; !known || cockroachkvs.Compare(end, value) < 0 {
				ranges[string(key)] = value
			}
		}
	}
	slices.Reverse(points)
	slices.SortStableFunc(points, comparePoints)
	return slices.CompactFunc(points, func(a, b pointWrite) bool { return bytes.Equal(a.key, b.key) }), ranges, nil
}

// writeSource iterates over writes in key order. It stores the next write in its argument, or
// returns false at the end.
type writeSource func(*pointWrite) bool

// tombstones returns the new version of each deleted key.
func (l *largeDeletes) tombstones() writeSource {
	keys := l.byKey.From(nil)
	return func(p *pointWrite) bool {
		if !keys.Next() {
			return false
		}
		at := l.revisionAt(keys.Number)
		p.key = appendVersionedKey(p.key[:0], keys.Key, encodeVersion(at.main, true))
		p.value = appendVersionedValue(p.value[:0], at.sub, nil)
		return true
	}
}

// history returns the history entry of each deleted key.
func (l *largeDeletes) history() writeSource {
	var keys *keyset.Reader
	var at revision
	rest := l.all
	return func(p *pointWrite) bool {
		for keys == nil || !keys.Next() {
			if len(rest) == 0 {
				return false
			}
			keys, at, rest = rest[0].keys.Reader(), rest[0].first, rest[1:]
		}
		p.key, p.value = appendHistoryKey(p.key[:0], at), historyEntry{key: keys.Key, deleted: true}.appendTo(p.value[:0])
		at.sub++
		return true
	}
}

// writes returns the deletion of each item.
func (r *removedItems) writes() writeSource {
	keys := r.keys.From(nil)
	return func(p *pointWrite) bool {
		for keys.Next() {
			if !r.setAgain[string(keys.Key)] {
				p.key, p.deletes = keys.Key, true
				return true
			}
		}
		return false
	}
}

// mergeWrites yields the writes of all sources in key order. Each is valid until the next.
func mergeWrites(sources []writeSource) iter.Seq[pointWrite] {
	type head struct {
		pointWrite
		next writeSource
	}
	return func(yield func(pointWrite) bool) {
		var heads []*head // the least one is last, where it usually stays
		advance := func(h *head) {
			if !h.next(&h.pointWrite) {
				return
			}
			at := len(heads)
			for at > 0 && comparePoints(heads[at-1].pointWrite, h.pointWrite) < 0 {
				at--
			}
			heads = slices.Insert(heads, at, h)
		}
		for _, source := range sources {
			advance(&head{next: source})
		}
		for len(heads) > 0 {
			least := heads[len(heads)-1]
			heads = heads[:len(heads)-1]
			if !yield(least.pointWrite) {
				return
			}
			advance(least)
		}
	}
}
