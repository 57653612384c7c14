// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"fmt"
	"slices"
)

// link chooses the predecessor that leads furthest back, and of those a base.
func (o *Object) link(candidates []*Object) {
	if o.Base {
		o.first = o
	}
	for _, p := range candidates {
		if p.To.Index > o.From.Index {
			break
		}
		if p.To == o.From && p.first != nil && (o.first == nil || p.first.To.Index <= o.first.To.Index) {
			o.previous, o.first = p, p.first
		}
	}
}

// LastBase returns the base from which a restore of o begins, and the size of the pieces
// after it. It returns nil if there is none.
func (o *Object) LastBase() (base *Object, pieces int64) {
	for ; o != nil && !o.Base; o = o.previous {
		pieces += o.Size
	}
	return o, pieces
}

// paths returns the objects of each range, the oldest first. Each begins with a base.
func (c *Chain) paths() (paths [][]*Object) {
	for _, last := range slices.Backward(c.objects) {
		if last.first == nil || len(paths) > 0 && last.first.To.Index >= paths[0][0].To.Index {
			continue
		}
		var path []*Object
		for o := last; o != nil; o = o.previous {
			path = append(path, o)
		}
		slices.Reverse(path)
		paths = slices.Insert(paths, 0, path)
	}
	return paths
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
			r.Bytes, r.Encrypted = r.Bytes+o.Size, r.Encrypted && o.Encrypted
		}
		r.Pieces = len(path) - r.Bases
		ranges = append(ranges, r)
	}
	return ranges
}
