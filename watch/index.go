// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"bytes"
	"math/rand/v2"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv"
)

// index finds the cursors that watch a key: those of single keys in a map,
// those of ranges in an interval tree. A look-up costs the logarithm of the
// number of different ranges, plus the matches.
type index struct {
	keys   map[string]*cursorSet
	ranges *rangeTree
}

// cursorSet contains the cursors with the same key or range, in no order.
type cursorSet struct{ cursors []*Cursor }

func (x *index) add(c *Cursor) {
	var s *cursorSet
	if single(c.keys) {
		s = x.keys[string(c.keys.Key)]
		if s == nil {
			s = new(cursorSet)
			x.keys[string(c.keys.Key)] = s
		}
	} else {
		x.ranges, s = x.ranges.insert(c.keys.Key, rangeEnd(c.keys))
	}
	c.set, c.setIndex = s, len(s.cursors)
	s.cursors = append(s.cursors, c)
}

func (x *index) remove(c *Cursor) {
	s := c.set
	last := len(s.cursors) - 1
	s.cursors[c.setIndex] = s.cursors[last]
	s.cursors[c.setIndex].setIndex = c.setIndex
	s.cursors[last] = nil
	s.cursors = s.cursors[:last]
	c.set = nil
	if last > 0 {
		return
	}
	if single(c.keys) {
		delete(x.keys, string(c.keys.Key))
	} else {
		x.ranges = x.ranges.remove(c.keys.Key, rangeEnd(c.keys))
	}
}

func (x *index) match(matches []*cursorSet, key []byte) []*cursorSet {
	if s := x.keys[string(key)]; s != nil {
		matches = append(matches, s)
	}
	return x.ranges.match(matches, key)
}

func single(r kv.Range) bool { return len(r.End) == 0 }

// rangeEnd returns the end of a range, nil if it is unbounded.
func rangeEnd(r kv.Range) []byte { return keyrange.Of(r.Key, r.End).To }

func emptyRange(r kv.Range) bool { return keyrange.Of(r.Key, r.End).Empty() }

// rangeTree is an interval tree of half-open ranges, sorted by start, then by
// end. Each node knows the highest end in its subtree, so that a search can
// skip ranges which end too early. Random priorities keep the tree balanced (a
// treap). The nil rangeTree is empty.
type rangeTree struct {
	start, end  []byte // nil end: unbounded
	cursors     cursorSet
	priority    uint32
	maxEnd      []byte // highest end in this subtree; nil if one is unbounded
	left, right *rangeTree
}

// insert returns the tree including the range, and the range's cursors.
func (t *rangeTree) insert(start, end []byte) (*rangeTree, *cursorSet) {
	if t == nil {
		t = &rangeTree{start: start, end: end, maxEnd: end, priority: rand.Uint32()}
		return t, &t.cursors
	}
	var s *cursorSet
	switch order := t.compare(start, end); {
	case order == 0:
		return t, &t.cursors
	case order < 0:
		t.left, s = t.left.insert(start, end)
		if t.left.priority > t.priority {
			t = t.rotateRight()
		}
	default:
		t.right, s = t.right.insert(start, end)
		if t.right.priority > t.priority {
			t = t.rotateLeft()
		}
	}
	t.updateMaxEnd()
	return t, s
}

// remove returns the tree without the range, which must be in it.
func (t *rangeTree) remove(start, end []byte) *rangeTree {
	switch order := t.compare(start, end); {
	case order == 0:
		return merge(t.left, t.right)
	case order < 0:
		t.left = t.left.remove(start, end)
	default:
		t.right = t.right.remove(start, end)
	}
	t.updateMaxEnd()
	return t
}

func (t *rangeTree) match(matches []*cursorSet, key []byte) []*cursorSet {
	if t == nil || !before(key, t.maxEnd) {
		return matches
	}
	matches = t.left.match(matches, key)
	if bytes.Compare(key, t.start) < 0 {
		return matches
	}
	if before(key, t.end) {
		matches = append(matches, &t.cursors)
	}
	return t.right.match(matches, key)
}

// merge joins two trees; all ranges of a sort before those of b.
func merge(a, b *rangeTree) *rangeTree {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	case a.priority > b.priority:
		a.right = merge(a.right, b)
		a.updateMaxEnd()
		return a
	}
	b.left = merge(a, b.left)
	b.updateMaxEnd()
	return b
}

func (t *rangeTree) rotateRight() *rangeTree {
	up := t.left
	t.left, up.right = up.right, t
	t.updateMaxEnd()
	return up
}

func (t *rangeTree) rotateLeft() *rangeTree {
	up := t.right
	t.right, up.left = up.left, t
	t.updateMaxEnd()
	return up
}

func (t *rangeTree) updateMaxEnd() {
	t.maxEnd = t.end
	for _, child := range []*rangeTree{t.left, t.right} {
		if child != nil && t.maxEnd != nil && (child.maxEnd == nil || bytes.Compare(child.maxEnd, t.maxEnd) > 0) {
			t.maxEnd = child.maxEnd
		}
	}
}

func (t *rangeTree) compare(start, end []byte) int {
	if order := bytes.Compare(start, t.start); order != 0 {
		return order
	}
	switch {
	case end == nil && t.end == nil:
		return 0
	case end == nil:
		return 1
	case t.end == nil:
		return -1
	}
	return bytes.Compare(end, t.end)
}

func before(key, end []byte) bool { return end == nil || bytes.Compare(key, end) < 0 }
