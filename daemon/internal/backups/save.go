// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/daemon/settings"
)

// Save makes a scheduled backup.
func (s *Service) Save(ctx context.Context, c *settings.Config, done, total *atomic.Int64) (archive.Backup, error) {
	return s.makeBackup(ctx, c, false, done, total)
}

// makeBackup makes a backup. If it is a scheduled one and a quorum confirms that it is
// current, it then deletes those that are no longer kept. It counts the bytes that are
// written and read back in done, and sets total.
func (s *Service) makeBackup(ctx context.Context, c *settings.Config, manual bool, done, total *atomic.Int64) (_ archive.Backup, err error) {
	if s.State.Salvages() { // its state may have entries that were never committed
		return archive.Backup{}, status.Error(codes.FailedPrecondition, "cleat: a member that is being salvaged saves no backups: use cleatctl snapshot save")
	}
	keep, err := archive.ParseKeep(c.BackupKeep)
	if err != nil {
		return archive.Backup{}, err
	}
	store, err := s.backupStore(c)
	if err != nil {
		return archive.Backup{}, err
	}
	began := time.Now()
	before, err := s.listAndMark(ctx, store)
	if err != nil {
		return archive.Backup{}, fmt.Errorf("list the backups: %w", err)
	}
	current := s.catchUp(ctx) // then the backup has all that was committed when it began
	if !current {
		if err := s.checkAheadOfBackups(before); err != nil {
			return archive.Backup{}, err
		}
	}
	snapshot, revision, err := s.TakeSnapshot(ctx)
	if err != nil {
		return archive.Backup{}, err
	}
	defer func() { err = errors.Join(err, snapshot.Close()) }()
	content, err := encrypt(snapshot.Stream, c.BackupRecipients)
	if err != nil {
		return archive.Backup{}, err
	}
	checkSpace, left := s.spaceCheck(ctx, store), content.Size() // not before Save, which deletes abandoned files
	total.Store(2 * content.Size())
	pause := func() error {
		done.Add(archive.BlockSize)
		left -= archive.BlockSize
		return cmp.Or(snapshot.pause(), checkSpace(left))
	}
	saved, err := store.Save(ctx, archive.Backup{Time: began, Revision: revision, Manual: manual, Encrypted: len(c.BackupRecipients) > 0}, content, pause)
	if err != nil {
		return saved, err
	}
	deleted := 0
	if current {
		deleted, err = archive.PruneAfter(ctx, store, keep, before, saved)
	}
	if errors.Is(err, archive.ErrUndeletable) {
		if deleted > 0 {
			s.log.Warn("cannot delete some old backups", "folder", snapshotPlace(c), "cause", err)
		} else { // keys that cannot delete are a supported setup
			s.log.Info("the keys may not delete old backups, so backup-keep has no effect; let a lifecycle rule expire them", "folder", snapshotPlace(c), "cause", err)
		}
		err = nil
	}
	s.log.Info("backup saved", "folder", snapshotPlace(c), "file", saved.Name(), "bytes", saved.Size, "took", time.Since(began).Round(time.Millisecond), "deleted", deleted)
	return saved, err
}

// listAndMark lists the backups, and marks those as diverged that are ahead of the
// cluster. The listing precedes the read index, so a cluster that has lost nothing has at
// least the revision of each backup.
func (s *Service) listAndMark(ctx context.Context, store archive.MarkingStore) ([]archive.Backup, error) {
	all, err := store.List(ctx)
	if err != nil {
		return nil, err
	}
	ahead := func(b archive.Backup) bool { return !b.Diverged && b.Revision > s.Store.Revision() }
	if !slices.ContainsFunc(all, ahead) || s.State.Salvages() || !s.catchUp(ctx) {
		return all, nil
	}
	revision := s.Store.Revision()
	for i, b := range all {
		if b.Diverged || b.Revision <= revision {
			continue
		}
		s.log.Error("the cluster is behind one of its backups, as after a start from an old disk image; the backup is kept until you delete it; "+
			"if only this member is outdated, delete the marker",
			"file", b.Name(), "marker", b.Name()+archive.DivergedSuffix, "revision", revision)
		if err := store.MarkDiverged(ctx, b); err != nil {
			return nil, fmt.Errorf("mark %s as diverged: %w", b.Name(), err)
		}
		all[i].Diverged = true
	}
	return all, nil
}

// checkAheadOfBackups is for a member without a quorum. It refuses a backup that may
// lack something that an existing one has, because a restore takes the latest. Only
// a higher revision rules that out: users, roles and leases do not raise it.
func (s *Service) checkAheadOfBackups(all []archive.Backup) error {
	if s.Node.Status().Replaying {
		return s.errNotReplayed()
	}
	if len(all) == 0 {
		return nil
	}
	highest := slices.MaxFunc(all, func(a, b archive.Backup) int { return cmp.Compare(a.Revision, b.Revision) })
	if revision := s.Store.Revision(); revision <= highest.Revision {
		return status.Errorf(codes.FailedPrecondition,
			"cleat: this member is at revision %d, may be behind the backup %s, and cannot catch up: "+
				"use another member, or start those that are down; cleatctl snapshot save still saves this member's data", revision, highest.Name())
	}
	return nil
}
