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

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/archive"
)

// backupKind says who has asked for a snapshot.
type backupKind int

const (
	scheduledBackup backupKind = iota // it is pruned by the setting backup-keep
	manualBackup                      // it stays until an operator deletes it, and prunes nothing
)

// Save makes a scheduled backup.
func (s *Service) Save(ctx context.Context, c *settings.Config, done, total *atomic.Int64) (archive.Backup, error) {
	return s.makeBackup(ctx, c, scheduledBackup, done, total)
}

// makeBackup saves a snapshot, and then deletes those that are no longer kept. It counts the bytes
// that are written and read back in done, and sets total.
//
// The order of the steps is what [archive.PruneAfter] relies on: list the backups, wait for a read
// index, take the snapshot. Every listed backup has only entries that were committed before that
// read index, so the snapshot has all that they have. If the listing came later, it could include
// a backup that another member has saved meanwhile, with a user or a lease that this snapshot
// lacks. The two could have the same revision, and this member would delete the better one.
//
// A member without a quorum gets no read index, and may be stale. It deletes nothing, and refuses a
// manual backup, which the operator would take for current. It may still save a scheduled one, which
// can be the last chance to do so, but only with a higher revision than every listed backup.
func (s *Service) makeBackup(
	ctx context.Context, c *settings.Config, kind backupKind, done, total *atomic.Int64,
) (_ archive.Backup, err error) {
	if s.State.Salvages() { // its state may have entries that were never committed
		return archive.Backup{}, status.Error(codes.FailedPrecondition,
			"cleat: a member that is being salvaged saves no backups: use cleatctl snapshot save --consistency s")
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
	current := s.catchUp(ctx)
	if !current {
		if err := s.checkWithoutQuorum(kind, before); err != nil {
			return archive.Backup{}, err
		}
	}
	if _, err := s.findRecipients(ctx, c, snapshotPlace(c)); err != nil { // before the work of a snapshot
		return archive.Backup{}, err
	}
	snapshot, revision, err := s.TakeSnapshot(ctx)
	if err != nil {
		return archive.Backup{}, err
	}
	defer func() { err = errors.Join(err, snapshot.Close()) }()

	recipients, err := s.recipients(c, snapshotPlace(c))
	if err != nil {
		return archive.Backup{}, err
	}
	content, err := encrypt(snapshot.Stream, recipients.Keys())
	if err != nil {
		return archive.Backup{}, err
	}
	draft := archive.Backup{
		Time:      began,
		Revision:  revision,
		Manual:    kind == manualBackup,
		Encrypted: !recipients.IsNone(),
	}
	pause := s.savePause(ctx, store, snapshot, content.Size(), done)
	total.Store(2 * content.Size())
	saved, err := store.Save(ctx, draft, content, pause)
	if err != nil {
		return saved, err
	}

	deleted := 0
	if current {
		deleted, err = archive.PruneAfter(ctx, store, keep, before, saved)
	}
	if errors.Is(err, archive.ErrUndeletable) { // the backup itself has succeeded
		s.logUndeletable(c, deleted, err)
		err = nil
	}
	s.log.Info("backup saved", "folder", snapshotPlace(c), "file", saved.Name(), "bytes", saved.Size,
		"took", time.Since(began).Round(time.Millisecond), "deleted", deleted)
	return saved, err
}

// savePause returns what a store calls after each block of a backup of that size. It counts the
// block in done, throttles, and checks the free space. The space is not checked earlier, because
// the store first deletes abandoned files.
func (s *Service) savePause(
	ctx context.Context, store archive.Store, snapshot *PacedSnapshot, size int64, done *atomic.Int64,
) func() error {
	checkSpace := s.spaceCheck(ctx, store)
	left := size
	return func() error {
		done.Add(archive.BlockSize)
		left -= archive.BlockSize
		pauseErr := snapshot.pause()
		spaceErr := checkSpace(left)
		return cmp.Or(pauseErr, spaceErr)
	}
}

// logUndeletable warns only if the store has permitted some deletions. Keys that may not delete
// anything are a supported setup.
func (s *Service) logUndeletable(c *settings.Config, deleted int, cause error) {
	if deleted > 0 {
		s.log.Warn("cannot delete some old backups", "folder", snapshotPlace(c), "cause", cause)
		return
	}
	s.log.Info("the keys may not delete old backups, so backup-keep has no effect; let a lifecycle rule expire them",
		"folder", snapshotPlace(c), "cause", cause)
}

// listAndMark lists the backups, and marks those as diverged that are ahead of the cluster.
//
// A cluster that starts from old disk images has lost changes, and a backup may be their last copy.
// At first the backup's higher revision protects it from pruning. But the cluster reuses those
// revisions for other changes, and would then seem to supersede it. The marker records the fact
// while it is still visible, which is why the schedule also calls this at every poll.
//
// A backup is also ahead of a member that merely lags, and a wrong marker keeps a backup forever and
// makes a restore refuse to choose. So the member marks only after a read index. The listing
// precedes the read index, so a cluster that has lost nothing then has at least the revision of each
// listed backup. A member that cannot get one marks nothing.
func (s *Service) listAndMark(ctx context.Context, store archive.MarkingStore) ([]archive.Backup, error) {
	all, err := store.List(ctx)
	if err != nil {
		return nil, err
	}
	seemsAhead := func(b archive.Backup) bool { return needsMarker(b, s.Store.Revision()) }
	if !slices.ContainsFunc(all, seemsAhead) {
		return all, nil
	}
	if s.State.Salvages() { // it has left its cluster, so its revision says nothing about that
		return all, nil
	}
	current := s.catchUp(ctx)
	if !current {
		return all, nil
	}
	revision := s.Store.Revision()
	for i, b := range all {
		if !needsMarker(b, revision) {
			continue
		}
		s.log.Error("the cluster is behind one of its backups, as after a start from an old disk image; "+
			"the backup is kept until you delete it; if only this member is outdated, delete the marker",
			"file", b.Name(), "marker", b.Name()+archive.DivergedSuffix, "revision", revision)
		if err := store.MarkDiverged(ctx, b); err != nil {
			return nil, fmt.Errorf("mark %s as diverged: %w", b.Name(), err)
		}
		all[i].Diverged = true
	}
	return all, nil
}

// needsMarker reports whether a backup is ahead of a cluster at that revision, and has no marker.
func needsMarker(b archive.Backup, revision int64) bool { return b.Revision > revision && !b.Diverged }

// checkWithoutQuorum refuses a manual backup, and a scheduled one that may lack something that an
// existing one has.
//
// Users, roles and leases do not raise the revision. So a stale member can be at the revision of
// the newest backup, and still lack a user that the backup has. Its own backup would have the later
// time, and a restore would take it. Only a higher revision proves that this member is ahead.
func (s *Service) checkWithoutQuorum(kind backupKind, all []archive.Backup) error {
	if s.Node.Status().Replaying {
		return s.errNotReplayed()
	}
	const advice = "use another member, or start those that are down; " +
		"cleatctl snapshot save --consistency s still saves this member's data"
	if kind == manualBackup {
		return status.Error(codes.FailedPrecondition,
			"cleat: this member cannot catch up, so its data may be stale: "+advice)
	}
	if len(all) == 0 {
		return nil
	}
	highest := slices.MaxFunc(all, func(a, b archive.Backup) int { return cmp.Compare(a.Revision, b.Revision) })
	revision := s.Store.Revision()
	if revision > highest.Revision {
		return nil
	}
	return status.Errorf(codes.FailedPrecondition,
		"cleat: this member is at revision %d, may be behind the backup %s, and cannot catch up: "+advice,
		revision, highest.Name())
}
