// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"context"
	"fmt"
	"time"
)

// Prune deletes what is not needed to restore the moments of a window, and returns the number of
// names that it has deleted. The window begins when the cluster had the uptime since, and reaches to
// the chain's end. The listing must be from Open, because Refresh misses earlier changes.
//
// The anchor is the last base on a path that is older than the window, and can replace the objects
// before it. Prune deletes what precedes the anchor, and nothing but orphans if there is none:
//
//	                                    window
//	                              ┌───────────────────────────┐
//	base ─ piece ─ base ─ piece ─ piece ─ base ─ piece ─ piece
//	└─ deleted ─┘  anchor
//
// A restore of a moment needs a base at or before it on its path, and the pieces from there on. For
// each moment of the window, the anchor or a later base is such a base. The first base inside the
// window would not do as the anchor: the moments of the window before it need the one outside.
// The anchor itself stays however old it is, so the chain of an idle cluster never becomes empty.
//
// This also holds in these cases:
//
//   - The anchor has become corrupt or is missing. The older objects are then the only way to the
//     moments that follow it. So Prune reads the anchor and checks its hash before it deletes them.
//     If that fails, it deletes nothing, and the error wraps a [BrokenError].
//   - Two members have written at once. A base on a dead end is on no path, and so is never the
//     anchor; see link.go. Nor is a base that lies within a later range; see Chain.anchor.
//   - Members have differed in their recipients, as they can before data format 10. A restore passes
//     over a base that it cannot decrypt, and begins at an older one. Such a base is never the anchor;
//     see Object.replacesItsPast.
//   - Two members prune at once, with different anchors. Each deletes only what precedes its own.
//     The later anchor stays, with all that follows it, and its member has checked it. The shorter
//     window thus wins.
//   - A clock is wrong. Prune reads no time of day, neither its own nor those in the names.
//   - Prune is interrupted. All that it deletes is surplus, so any part of that is, too.
//
// These cases are not covered:
//
//   - The recipients have changed. Members have no identity, so the hash is of the stored bytes, and
//     the anchor may be for any recipients. Old recipients can restore their moments until those leave
//     the window. After that their last base is deleted, even if nobody can decrypt the later ones.
//     Only [Chain.Verify] with an identity shows that somebody can.
//   - The anchor's writer has underestimated the uptime; see Chain.anchor. The anchor may then be
//     inside the window, which is shortened by that error.
//   - A piece after the anchor is corrupt. Prune does not read pieces. The moments from that piece up
//     to the next base are lost in any case, and Prune does not keep older ones in their place.
func (c *Chain) Prune(ctx context.Context, since time.Duration, pause func() error) (deleted int, err error) {
	surplus := c.abandonedOrphans()
	anchor := c.anchor(since)
	hasOlderObjects := anchor != nil && c.objects[0].To.Index < anchor.To.Index
	if hasOlderObjects { // otherwise there is no reason to read the anchor, which may be large
		if err := c.fetch(ctx, anchor, Options{Pause: pause}, nil); err != nil {
			return 0, fmt.Errorf("older objects are kept: %w", err)
		}
		surplus = append(surplus, c.namesBefore(anchor)...)
	}
	for _, name := range surplus {
		if err := c.store.Remove(ctx, c.path(name)); err != nil {
			return deleted, err
		}
		deleted++
	}
	return deleted, nil
}

// anchor returns the last base on a path that replaces its past and whose uptime is before since,
// or nil.
//
// Where two ranges overlap, a base of the earlier range may follow the first base of the later one.
// As the anchor, it would cause the deletion of that first base, without which the later range
// cannot be restored. The uptimes do not rule that out: each member estimates them for itself, and
// may be a minute behind another, so the base that follows can look older. Such a base is therefore
// never the anchor.
func (c *Chain) anchor(since time.Duration) (anchor *Object) {
	paths := c.paths()
	for i, path := range paths {
		for _, o := range path {
			overlapsNext := i+1 < len(paths) && o.To.Index > paths[i+1][0].To.Index
			if overlapsNext {
				break
			}
			if o.Base && o.replacesItsPast() && o.Uptime < since {
				anchor = o
			}
		}
	}
	return anchor
}

// replacesItsPast reports whether everybody who can reach a base from an older one can also read it.
//
// Every such restore reads the piece that ends at the base, whose recipients are part of the
// position. So it is enough that the base is for those recipients. The pieces that follow do not
// matter, which is why the result also holds for those that are not written yet:
//
//	base for A ─ piece for A ─ base for B ─ piece for A     A needs the first base
//	base for A ─ piece for B ─ base for B ─ piece for A     A cannot pass the piece for B anyway
//
// A member usually writes a piece just before its base, so few bases fail this test. An encrypted
// one fails it after a piece of an earlier version, which names no recipients. Pruning then waits
// for a later base.
func (o *Object) replacesItsPast() bool {
	beginsRange := o.previous == nil
	return beginsRange || o.IsFor(o.To.Keys)
}

// namesBefore returns the names of the objects that the anchor makes unnecessary, the oldest first.
// Those are the pieces that end at its index or before, and the bases before its index. Another base
// at the anchor's index stays: it may be for other recipients, or begin another path.
//
// A base's marker precedes its content, so that it stops counting before it becomes unreadable.
func (c *Chain) namesBefore(anchor *Object) (names []string) {
	for _, o := range c.objects {
		switch {
		case o.To.Index > anchor.To.Index:
			return names
		case !o.Base:
			names = append(names, o.Name())
		case o.To.Index < anchor.To.Index:
			names = append(names, o.marker(), o.Name())
		}
	}
	return names
}

// abandonedOrphans returns the orphans that precede the newest base.
//
// A base gets its marker only after it was read back, so an orphan may be a base that another
// member is still writing, and the only one that later pieces can build on. Its age would prove
// nothing, since a base may take an hour and clocks may be wrong. But once a later base is complete,
// the chain's end does not depend on it. If its writer does finish after the deletion, the marker is
// an orphan in turn, and the moments that only this base would have restored are lost.
func (c *Chain) abandonedOrphans() (names []string) {
	newestBase, _ := c.Newest().LastBase()
	if newestBase == nil {
		return nil
	}
	for _, name := range c.orphans {
		hasLowerIndex := name < indexText(newestBase.To.Index) // a name begins with its index, padded with zeros
		if hasLowerIndex {
			names = append(names, name)
		}
	}
	return names
}
