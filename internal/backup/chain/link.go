// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"fmt"
	"slices"
)

// A chain has no index file. A listing links its objects by the positions in their names: an object
// continues another one if it begins at the position where that one ends. A position includes the
// term and the digest, so an object does not continue one from another history at the same index.
// A base begins and ends at one position, so it continues the piece that ends there, and the next
// piece continues the base.
//
// An object is restorable if it is a base, or continues a restorable object. A path is a base with
// the objects that continue it one after the other, and its moments are a range.
//
// Two members may write at once, and then cut the same entries into different pieces:
//
//	base 0 ─┬─ piece 0-30 ─ piece 30-40           the path
//	        └─ piece 0-20 ─ base 20               a dead end
//
// Both branches are valid, but only the one that reaches furthest is the path. Replay, Verify,
// Ranges and Prune all use Chain.paths, so they agree on that. Pruning depends on it: it must not take
// base 20 for a replacement of base 0, which all moments after entry 20 still need.

// isRestorable reports whether o is a base, or is linked to one. It goes by the names alone: the
// content may be corrupt, or encrypted for other recipients.
func (o *Object) isRestorable() bool { return o.first != nil }

// link sets o.previous and o.first. The candidates are linked already, are in the order of
// Chain.objects, and begin with the first one that ends at o.From.Index or later.
//
// Of the restorable objects that o continues, it chooses the one that leads back to the oldest
// base, so that the range is as long as possible. Among equals the last one wins, which is a base
// if there is one. That puts the base on the path, where restores and pruning find it.
func (o *Object) link(candidates []*Object) {
	if o.Base {
		o.first = o
	}
	for _, p := range candidates {
		if p.To.Index > o.From.Index {
			break
		}
		if p.To != o.From || !p.isRestorable() {
			continue
		}
		leadsAsFarBack := !o.isRestorable() || p.first.To.Index <= o.first.To.Index
		if leadsAsFarBack {
			o.previous = p
			o.first = p.first
		}
	}
}

// LastBase returns the base from which a restore of o begins, and the size of the pieces
// after it. It returns nil if there is none.
func (o *Object) LastBase() (base *Object, pieces int64) {
	for o != nil && !o.Base {
		pieces += o.Size
		o = o.previous
	}
	return o, pieces
}

// paths returns the path of each range, the oldest first. The last one ends with [Chain.Newest].
//
// Each path begins at a lower index than the next one. Usually it also ends before the next one
// begins, with a gap between them. But two ranges overlap if one writer has begun again with a base
// while another one still continued the old path.
func (c *Chain) paths() (paths [][]*Object) {
	for _, last := range slices.Backward(c.objects) {
		if !last.isRestorable() {
			continue
		}
		// The paths found so far end later. If one of them also begins no later, it has all the
		// moments that last could add: last is on it, or is a dead end.
		isCovered := len(paths) > 0 && last.first.To.Index >= paths[0][0].To.Index
		if !isCovered {
			paths = slices.Insert(paths, 0, last.pathFromFirst())
		}
	}
	return paths
}

// pathFromFirst returns the objects from o.first to o.
func (o *Object) pathFromFirst() (path []*Object) {
	for each := o; each != nil; each = each.previous {
		path = append(path, each)
	}
	slices.Reverse(path)
	return path
}

// Range is a time in which each moment can be restored.
type Range struct {
	First, Last   Moment
	Bases, Pieces int
	Bytes         int64
	Encrypted     bool // all of it
}

func (r Range) String() string { return fmt.Sprintf("%v to %v", r.First, r.Last) }

// Ranges returns what can be restored if no object is corrupt, the oldest first.
func (c *Chain) Ranges() (ranges []Range) {
	for _, path := range c.paths() {
		r := Range{First: path[0].Moment, Last: path[len(path)-1].Moment, Encrypted: true}
		for _, o := range path {
			if o.Base {
				r.Bases++
			}
			r.Bytes += o.Size
			r.Encrypted = r.Encrypted && o.Encrypted
		}
		r.Pieces = len(path) - r.Bases
		ranges = append(ranges, r)
	}
	return ranges
}
