// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// Prune deletes what is not needed to restore the moments from an uptime of the cluster on.
// First it checks the hash of the base that will be the oldest. The listing must be from Open.
func (c *Chain) Prune(ctx context.Context, since time.Duration, pause func() error) (deleted int, err error) {
	var oldest, newest *Object
	for _, o := range slices.Concat(c.paths()...) {
		if !o.Base {
			continue
		}
		newest = o
		if o.Uptime < since {
			oldest = o
		}
	}
	var surplus []string
	for _, name := range c.orphans {
		if newest != nil && name < indexText(newest.To.Index) {
			surplus = append(surplus, name)
		}
	}
	if oldest != nil && c.objects[0].To.Index < oldest.To.Index {
		if err := c.fetch(ctx, oldest, Options{Pause: pause}, nil); err != nil {
			return 0, fmt.Errorf("older objects are kept: %w", err)
		}
		for _, o := range c.objects[:c.search(oldest.To.Index+1)] {
			if !o.Base {
				surplus = append(surplus, o.Name())
			} else if o.To.Index < oldest.To.Index {
				surplus = append(surplus, o.marker(), o.Name())
			}
		}
	}
	for i, name := range surplus {
		if err := c.store.Remove(ctx, c.path(name)); err != nil {
			return i, err
		}
	}
	return len(surplus), nil
}
