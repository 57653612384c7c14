// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"cmp"
	"context"
	"slices"
	"sort"
	"strings"

	"github.com/cleatd/cleat/internal/backup/objects"
)

// List returns the chains of a cluster, or of all if it is 0, by cluster and number.
func List(ctx context.Context, s objects.Store, cluster uint64) (ids []ID, err error) {
	all, err := s.List(ctx, "", "")
	for _, each := range all {
		id, isChain := ParseID(strings.TrimSuffix(each.Name, "/"))
		isWanted := cluster == 0 || id.Cluster == cluster
		if isChain && isWanted {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b ID) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Number, b.Number))
	})
	return ids, err
}

// Chain is the listing of a chain. Only Refresh and Recheck change it, and writes do not.
type Chain struct {
	ID
	store objects.Store

	// objects has the pieces and the complete bases, sorted by To.Index and then by From.Index.
	// So the bases at an index follow the pieces that end there.
	objects []*Object

	// orphans has the names of half a base: its content without a marker, or the reverse. The
	// base is still being written, or its writing or its deletion was interrupted.
	orphans []string
}

// Open lists a chain, which need not exist yet.
func Open(ctx context.Context, s objects.Store, id ID) (*Chain, error) {
	c := &Chain{ID: id, store: s}
	return c, c.Refresh(ctx)
}

func (c *Chain) path(name string) string { return c.ID.String() + "/" + name }

// Refresh updates the listing. It lists only the end of the chain again, because a week has tens
// of thousands of pieces, and so misses what was deleted before that. If the newest object that
// could be restored is gone, it lists everything.
func (c *Chain) Refresh(ctx context.Context) error {
	return c.listFrom(ctx, c.refreshIndex(c.Newest()))
}

// Recheck is Refresh for all that a restore of the newest moment needs: the last base, and the pieces
// after it. If one of them is gone, the newest moment may depend on earlier objects, and Recheck lists
// those too.
func (c *Chain) Recheck(ctx context.Context) error {
	from := c.recheckIndex()
	if err := c.listFrom(ctx, from); err != nil {
		return err
	}
	if c.recheckIndex() < from {
		return c.listFrom(ctx, 0)
	}
	return nil
}

// RecheckNames returns about how many names Recheck lists.
func (c *Chain) RecheckNames() int { return len(c.objects) - c.search(c.recheckIndex()) }

// recheckIndex returns the index from which Recheck lists.
func (c *Chain) recheckIndex() uint64 {
	newest := c.Newest()
	base, _ := newest.LastBase()
	if base == nil {
		return 0
	}
	return min(base.To.Index, c.refreshIndex(newest))
}

// listFrom replaces the objects that end at an index or later by a new listing.
func (c *Chain) listFrom(ctx context.Context, from uint64) error {
	newest := c.Newest()
	isPartial := from > 0
	after := "" // which also bypasses the store's cache
	if isPartial {
		after = indexText(from)
	}
	listed, err := c.store.List(ctx, c.path(""), after)
	if err != nil {
		return err
	}
	isNewest := func(i objects.Info) bool { return i.Name == newest.Name() }
	if isPartial && !slices.ContainsFunc(listed, isNewest) {
		return c.listFrom(ctx, 0)
	}

	found, orphans := parseListing(listed)
	unchanged := c.search(from)
	c.objects = append(c.objects[:unchanged], found...)
	c.orphans = orphans
	for i := unchanged; i < len(c.objects); i++ {
		o := c.objects[i]
		o.link(c.objects[c.search(o.From.Index):i])
	}
	return nil
}

// refreshIndex returns the index from which Refresh lists, given the result of Newest. That
// includes two places before newest at which a slower writer may have added an object meanwhile:
// the base that follows a change of recipients, and what the objects after newest build on.
func (c *Chain) refreshIndex(newest *Object) uint64 {
	if newest == nil {
		return 0
	}
	from := newest.awaitedBase()
	for _, o := range c.endingAfter(newest.To.Index) {
		from = min(from, o.From.Index)
	}
	return from
}

// parseListing returns the values of the fields objects and orphans. The objects are not linked
// yet. It ignores names that have the form of neither, so pruning never deletes those.
func parseListing(listed []objects.Info) (found []*Object, orphans []string) {
	unmarked := map[string]int64{} // the sizes of the contents of bases, until their marker is found
	for _, each := range listed {
		if isBaseContent(each.Name) {
			unmarked[each.Name] = each.Size
		}
	}
	// The names break ties, so that all members link the objects in the same way.
	slices.SortFunc(listed, func(a, b objects.Info) int { return strings.Compare(a.Name, b.Name) })
	for _, each := range listed {
		o := parseName(each.Name)
		if o == nil {
			continue
		}
		o.Size = each.Size
		if o.Base { // the name is that of its marker
			size, hasContent := unmarked[o.Name()]
			if !hasContent {
				orphans = append(orphans, each.Name)
				continue
			}
			delete(unmarked, o.Name())
			o.Size = size
		}
		found = append(found, o)
	}
	for name := range unmarked {
		orphans = append(orphans, name)
	}
	slices.SortStableFunc(found, func(a, b *Object) int {
		return cmp.Or(cmp.Compare(a.To.Index, b.To.Index), cmp.Compare(a.From.Index, b.From.Index))
	})
	return found, orphans
}

func isBaseContent(name string) bool {
	return strings.HasSuffix(strings.TrimSuffix(name, ".age"), ".base.zst")
}

// search returns the place of the first object that ends at an index or later.
func (c *Chain) search(index uint64) int {
	return sort.Search(len(c.objects), func(i int) bool { return c.objects[i].To.Index >= index })
}

// endingAfter returns the objects that end after an index.
func (c *Chain) endingAfter(index uint64) []*Object { return c.objects[c.search(index+1):] }

// Tip returns the object with the highest index, or nil.
func (c *Chain) Tip() *Object {
	if len(c.objects) == 0 {
		return nil
	}
	return c.objects[len(c.objects)-1]
}

// End returns the newest moment that any object names, whether or not it can be restored.
func (c *Chain) End() Moment {
	if tip := c.Tip(); tip != nil {
		return tip.Moment
	}
	return Moment{}
}

// Newest returns the last object that can be restored, or nil.
func (c *Chain) Newest() *Object {
	for _, o := range slices.Backward(c.objects) {
		if o.isRestorable() {
			return o
		}
	}
	return nil
}
