// SPDX-License-Identifier: Apache-2.0

package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
)

// PruneAfter deletes the backups that k does not keep now that saved exists, and returns their
// number. The caller must have taken these steps, in this order:
//
//  1. List s. That listing is before.
//  2. Wait for a read index, and so apply all that the cluster has committed.
//  3. Take a snapshot, save it, and read it back. That backup is saved.
//
// The policy alone deletes nothing. A backup is deleted only if saved also supersedes it, which
// means that it is in before, has not been replaced since, and has no higher revision than saved.
// Such a backup was complete before the read index. So the state in saved is the same or a later
// one, also in the users, roles and leases, which do not raise the revision. And saved is never
// deleted by its own call. That keeps the newest state restorable in these cases:
//
//   - Two members prune one store. Each sees the other's new backup, and by the policy each might
//     keep its own and delete the other, which would leave none. But a member deletes only what
//     existed before it took its snapshot, and that cannot hold both ways. However many members
//     prune, each deletion is justified by a later snapshot, so the latest one stays.
//   - A clock is wrong. The times in the names decide which older backups the policy keeps, but
//     not whether saved supersedes one. Backups are ordered by revision first, so one that is dated
//     in the future does not pass for the newest.
//   - The cluster has lost changes, as after a start from an old disk image. A backup with those
//     changes has a higher revision than saved, or was marked as [Backup.Diverged] while it had.
//
// Manual, diverged and truncated backups are neither deleted nor counted as kept. A manual backup
// supersedes none: it may have been requested after an accident, when the older ones are needed.
//
// These cases are not covered:
//
//   - A cluster has lost changes, but no member sees it behind their backup. Either it reaches that
//     revision again while the store is unreachable, or the changes did not raise the revision.
//     Nobody marks that backup then, and it expires like any other.
//   - The recipients have changed. The policy does not know who can decrypt a backup, so if nobody
//     has an identity for the new ones, the readable backups still expire.
//   - An older backup has become corrupt. It is not read again, and counts as kept.
//   - A name is reused, which takes two clocks that show the same second at one revision. A backup
//     is lost if that happens between the two steps of [Store.Remove], or if two uploads to a
//     bucket have that name at once.
func PruneAfter(ctx context.Context, s Store, k Keep, before []Backup, saved Backup) (deleted int, err error) {
	if saved.Manual {
		return 0, nil
	}
	all, err := s.List(ctx)
	if err != nil {
		return 0, err
	}

	// A backup that a restore cannot use must not take the place of one that it can. One that is
	// ahead of saved is for its own writer to count.
	counted := filter(all, func(b Backup) bool {
		isAhead := b.Revision > saved.Revision
		return !b.Diverged && !b.Truncated() && !isAhead
	})
	isSaved := func(b Backup) bool { return b.Name() == saved.Name() }
	if !slices.ContainsFunc(counted, isSaved) { // another member has deleted or marked it
		return 0, nil
	}

	// A name alone does not identify a backup; see Backup.Version.
	type identity struct{ name, version string }
	listedBefore := map[identity]bool{}
	for _, b := range before {
		listedBefore[identity{b.Name(), b.Version}] = true
	}
	isSuperseded := func(b Backup) bool {
		return listedBefore[identity{b.Name(), b.Version}] && !isSaved(b)
	}

	SortAt(counted, saved.Time)
	return remove(ctx, s, filter(k.Surplus(counted), isSuperseded))
}

// Prune deletes the backups that k does not keep, except diverged ones, and returns their number.
// It goes by the policy alone, without the guarantees of [PruneAfter], which members use.
func Prune(ctx context.Context, s Store, k Keep) (deleted int, err error) {
	all, err := s.List(ctx)
	if err != nil {
		return 0, err
	}
	counted := filter(all, func(b Backup) bool { return !b.Diverged })
	return remove(ctx, s, k.Surplus(counted))
}

// maxStoreFailures is the number of failures, with no deletion between them, after which remove
// takes the store to be down.
const maxStoreFailures = 3

// remove deletes backups. It continues after one that cannot be deleted, which would otherwise
// keep all later ones forever. It gives up if the store seems to be down.
//
// Callers tolerate ErrUndeletable, so that error must not hide another one. The result is the first
// failure of another kind, or else the first ErrUndeletable.
func remove(ctx context.Context, s Store, surplus []Backup) (deleted int, err error) {
	var firstRefusal, firstFailure error
	storeFailures := 0
	for _, b := range surplus {
		err := s.Remove(ctx, b)
		if err == nil {
			deleted++
			storeFailures = 0
			continue
		}
		err = fmt.Errorf("delete %s: %w", b.Name(), err)
		refused := errors.Is(err, ErrUndeletable)
		if refused && firstRefusal == nil {
			firstRefusal = err
		}
		if !refused && firstFailure == nil {
			firstFailure = err
		}
		concernsOnlyThisBackup := refused || errors.Is(err, fs.ErrPermission)
		if !concernsOnlyThisBackup {
			storeFailures++
		}
		if storeFailures == maxStoreFailures || ctx.Err() != nil {
			break
		}
	}
	if firstFailure != nil {
		return deleted, firstFailure
	}
	return deleted, firstRefusal
}
