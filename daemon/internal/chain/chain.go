// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"cmp"
	"context"
	"slices"
	"sort"
	"strings"

	"github.com/cleatd/cleat/internal/objects"
)

// List returns the chains of a cluster, or of all if it is 0, by cluster and number.
func List(ctx context.Context, s objects.Store, cluster uint64) (ids []ID, err error) {
	all, err := s.List(ctx, "", "")
	for _, each := range all {
		if id, ok := ParseID(strings.TrimSuffix(each.Name, "/")); ok && (cluster == 0 || id.Cluster == cluster) {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b ID) int { return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Number, b.Number)) })
	return ids, err
}

// Chain is the listing of a chain. Only Refresh changes it, and writes do not.
type Chain struct {
	ID
	store   objects.Store
	objects []*Object // by To.Index, and there the bases last
	orphans []string  // contents of bases without a marker, and the reverse
}

// Open lists a chain, which need not exist yet.
func Open(ctx context.Context, s objects.Store, id ID) (*Chain, error) {
	c := &Chain{ID: id, store: s}
	return c, c.Refresh(ctx)
}

func (c *Chain) path(name string) string { return c.ID.String() + "/" + name }

// Refresh lists again from the newest object that can be restored, or everything if that is gone.
// It includes what later objects build on, which a slower writer may have added meanwhile, and
// the base that follows a change of recipients.
func (c *Chain) Refresh(ctx context.Context) error {
	var from uint64
	newest := c.Newest()
	if newest != nil {
		from = newest.awaitedBase()
		for _, o := range c.objects[c.search(newest.To.Index+1):] {
			from = min(from, o.From.Index)
		}
	}
	listed, err := c.store.List(ctx, c.path(""), indexText(from))
	if err != nil {
		return err
	}
	if from > 0 && !slices.ContainsFunc(listed, func(i objects.Info) bool { return i.Name == newest.Name() }) {
		c.objects = nil
		return c.Refresh(ctx)
	}
	contents := map[string]int64{}
	for _, each := range listed {
		if strings.HasSuffix(strings.TrimSuffix(each.Name, ".age"), ".base.zst") {
			contents[each.Name] = each.Size
		}
	}
	kept := c.search(from)
	c.objects, c.orphans = c.objects[:kept], nil
	slices.SortFunc(listed, func(a, b objects.Info) int { return strings.Compare(a.Name, b.Name) })
	for _, each := range listed {
		o := parseName(each.Name)
		if o == nil {
			continue
		}
		o.Size = each.Size
		if o.Base {
			size, exists := contents[o.Name()]
			if !exists {
				c.orphans = append(c.orphans, each.Name)
				continue
			}
			delete(contents, o.Name())
			o.Size = size
		}
		c.objects = append(c.objects, o)
	}
	for name := range contents {
		c.orphans = append(c.orphans, name)
	}
	slices.SortStableFunc(c.objects[kept:], func(a, b *Object) int {
		return cmp.Or(cmp.Compare(a.To.Index, b.To.Index), cmp.Compare(a.From.Index, b.From.Index))
	})
	for i := kept; i < len(c.objects); i++ {
		c.objects[i].link(c.objects[c.search(c.objects[i].From.Index):i])
	}
	return nil
}

// search returns the place of the first object that ends at an index or later.
func (c *Chain) search(index uint64) int {
	return sort.Search(len(c.objects), func(i int) bool { return c.objects[i].To.Index >= index })
}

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
		if o.first != nil {
			return o
		}
	}
	return nil
}
