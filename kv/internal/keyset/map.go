// SPDX-License-Identifier: Apache-2.0

package keyset

import (
	"bytes"
	"maps"
	"slices"
)

// Map maps keys to numbers. It is a small log-structured merge tree, so a look-up searches
// a logarithmic number of lists, however many were added. A key that is added twice must
// have the same number.
type Map struct {
	arena *Arena
	runs  []run // each more than twice as long as the next

	unsorted      map[string]struct{} // from Add
	unsortedBytes int
}

type run struct {
	*List
	finder *Reader // keeps its position for the next Get
	shared bool    // it comes from AddList, so it is neither changed nor released
}

const (
	maxUnsortedBytes = 512 << 10
	unsortedOverhead = 64 // for each key
)

// NewMap returns an empty map.
func (a *Arena) NewMap() *Map { return &Map{arena: a, unsorted: make(map[string]struct{})} }

// AddList adds the keys of a sealed list without copying it. The list must not change any more.
func (m *Map) AddList(l *List) { m.addRun(run{l, l.Reader(), true}) }

// Add adds a key with the number zero.
func (m *Map) Add(key []byte) {
	m.unsorted[string(key)] = struct{}{}
	m.unsortedBytes += len(key) + unsortedOverhead
	if m.unsortedBytes > maxUnsortedBytes {
		m.sort()
	}
}

// sort moves the unsorted keys to a run. Keys that come in order extend the last one, and
// are not merged again and again.
func (m *Map) sort() {
	if len(m.unsorted) == 0 {
		return
	}
	keys, l := slices.Sorted(maps.Keys(m.unsorted)), m.arena.NewList()
	if n := len(m.runs) - 1; n >= 0 && !m.runs[n].shared && string(m.runs[n].Last()) < keys[0] {
		l, m.runs = m.runs[n].List, m.runs[:n]
	}
	for _, key := range keys {
		l.Add([]byte(key), 0)
	}
	l.Seal()
	clear(m.unsorted)
	m.unsortedBytes = 0
	m.addRun(run{l, l.Reader(), false})
}

func (m *Map) addRun(r run) {
	from, keys := len(m.runs), r.Len()
	for from > 0 && m.runs[from-1].Len() <= 2*keys {
		from--
		keys += m.runs[from].Len()
	}
	m.runs = append(m.runs, r)
	if from == len(m.runs)-1 {
		return
	}
	merged := m.arena.NewList()
	for c := newCursor(m.runs[from:], nil); c.Next(); {
		merged.Add(c.Key, c.Number)
	}
	merged.Seal()
	for _, r := range m.runs[from:] {
		if !r.shared {
			r.Release()
		}
	}
	m.runs = append(slices.Delete(m.runs, from, len(m.runs)), run{merged, merged.Reader(), false})
}

// Get returns the number of a key, and whether the map has it.
func (m *Map) Get(key []byte) (number int64, found bool) {
	if _, found := m.unsorted[string(key)]; found {
		return 0, true
	}
	for _, r := range m.runs {
		if r.finder.SeekGE(key) && bytes.Equal(r.finder.Key, key) {
			return r.finder.Number, true
		}
	}
	return 0, false
}

// Cursor reads a map in key order. The map must not change meanwhile.
type Cursor struct {
	Key    []byte // valid until the next call of Next
	Number int64

	readers []*Reader // each is at a key after Key
}

// From returns a cursor before the first key at or after key.
func (m *Map) From(key []byte) *Cursor {
	m.sort()
	return newCursor(m.runs, key)
}

func newCursor(runs []run, from []byte) *Cursor {
	c := new(Cursor)
	for _, r := range runs {
		if reader := r.Reader(); reader.SeekGE(from) {
			c.readers = append(c.readers, reader)
		}
	}
	return c
}

// Next moves to the next key. It returns false at the end.
func (c *Cursor) Next() bool {
	if len(c.readers) == 0 {
		return false
	}
	least := slices.MinFunc(c.readers, func(a, b *Reader) int { return bytes.Compare(a.Key, b.Key) })
	c.Key, c.Number = append(c.Key[:0], least.Key...), least.Number
	c.readers = slices.DeleteFunc(c.readers, func(r *Reader) bool { return bytes.Equal(r.Key, c.Key) && !r.Next() })
	return true
}
