// SPDX-License-Identifier: Apache-2.0

package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
)

// PruneAfter deletes the backups that are not to be kept now that saved exists, and
// returns their number. before is what s listed before the snapshot of saved was taken.
//
// Only a backup that saved supersedes is deleted: one that is in before, with the same
// version, and has no higher revision. So members that prune at the same time keep each
// other's new backups. The exception is a name that is pruned and reused between the two
// steps of [Store.Remove].
// Manual, diverged and truncated backups are neither deleted nor counted as kept. A manual
// backup supersedes none: it may have been requested after an accident.
func PruneAfter(ctx context.Context, s Store, k Keep, before []Backup, saved Backup) (deleted int, err error) {
	if saved.Manual {
		return 0, nil
	}
	all, err := s.List(ctx)
	if err != nil {
		return 0, err
	}
	all = slices.DeleteFunc(all, func(b Backup) bool { return b.Diverged || b.Truncated() || b.Revision > saved.Revision })
	if !slices.ContainsFunc(all, func(b Backup) bool { return b.Name() == saved.Name() }) {
		return 0, nil // another member has deleted or marked it
	}
	type identity struct{ name, version string }
	superseded := map[identity]bool{}
	for _, b := range before {
		superseded[identity{b.Name(), b.Version}] = b.Name() != saved.Name()
	}
	SortAt(all, saved.Time)
	return remove(ctx, s, slices.DeleteFunc(k.Surplus(all), func(b Backup) bool { return !superseded[identity{b.Name(), b.Version}] }))
}

// Prune deletes the backups that are not to be kept, except diverged ones, and returns
// their number. A caller that has just saved a backup uses [PruneAfter].
func Prune(ctx context.Context, s Store, k Keep) (deleted int, err error) {
	all, err := s.List(ctx)
	if err != nil {
		return 0, err
	}
	return remove(ctx, s, k.Surplus(slices.DeleteFunc(all, func(b Backup) bool { return b.Diverged })))
}

// remove continues after a backup that cannot be deleted, but not if the store seems to be
// down. The error is ErrUndeletable only if all failures were.
func remove(ctx context.Context, s Store, surplus []Backup) (deleted int, err error) {
	const patience = 3 // consecutive failures that are not about the backup
	failures := 0
	for _, b := range surplus {
		failed := s.Remove(ctx, b)
		if failed == nil {
			deleted, failures = deleted+1, 0
			continue
		}
		refused := errors.Is(failed, ErrUndeletable)
		if err == nil || !refused && errors.Is(err, ErrUndeletable) {
			err = fmt.Errorf("delete %s: %w", b.Name(), failed)
		}
		if !refused && !errors.Is(failed, fs.ErrPermission) {
			failures++
		}
		if failures == patience || ctx.Err() != nil {
			break
		}
	}
	return deleted, err
}
