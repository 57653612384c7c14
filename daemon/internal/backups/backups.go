// SPDX-License-Identifier: Apache-2.0

// Package backups takes a member's snapshots, and saves and prunes backups on a schedule.
//
// A restore takes the latest backup, so one that may lack a write must never follow or
// displace one that has it. A member therefore prunes only after a quorum has confirmed
// that it is current.
//
// Package backup writes the snapshot format; backup/archive and backup/s3 store the files.
package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/backup/s3"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/disk"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/daemon/settings"
)

// Service makes the snapshots and backups of one member. It is safe for concurrent use.
type Service struct {
	cluster.View

	// Unused reports whether the cluster has never stored anything, and so needs no
	// scheduled backup. It may be nil, and must be set before Run.
	Unused func(context.Context) bool

	dir      string // for temporary files
	reserve  *disk.Reserve
	settings *live.Settings
	log      *slog.Logger

	continuous continuous
	surveys    surveys

	snapshotSlot chan struct{}                 // full while a snapshot is made
	metrics      atomic.Pointer[backupMetrics] // nil until Run
	failure      atomic.Pointer[string]        // of the last backup; nil: it succeeded
}

// New returns a service that writes temporary files to dir, above the reserve.
func New(v cluster.View, dir string, reserve *disk.Reserve, s *live.Settings, log *slog.Logger) *Service {
	return &Service{View: v, dir: dir, reserve: reserve, settings: s, log: log, snapshotSlot: make(chan struct{}, 1)}
}

// Run makes backups according to the settings.
func (s *Service) Run(ctx context.Context, r prometheus.Registerer) error {
	metrics := newBackupMetrics(r)
	s.metrics.Store(&metrics)
	names := []string{"backup-to", "continuous-backup-to", "backup-every", "backup-keep", "backup-recipients",
		"backup-s3-credentials", "backup-s3-endpoint", "backup-s3-region", "backup-s3-addressing", "backup-s3-ca-file"}
	return s.settings.Run(ctx, names, func(ctx context.Context, c *settings.Config) error {
		s.failure.Store(nil)
		if (s3.IsURL(c.BackupTo) || s3.IsURL(c.ContinuousBackupTo)) && s3.IsPlain(c.BackupS3Endpoint) {
			warning := "backups are sent unencrypted; use an https URL"
			if len(c.BackupRecipients) > 0 {
				warning = "backups are encrypted, but requests to the bucket can be read and altered; use an https URL"
			}
			s.log.Warn(warning, "backup-s3-endpoint", c.BackupS3Endpoint)
		}
		if c.BackupTo == "" {
			metrics.last.Set(0)
			metrics.failing.Set(0)
			return nil
		}
		var store archive.MarkingStore
		b := &schedule{
			to: c.BackupTo, poll: folderPoll, every: c.BackupEvery, metrics: metrics, failed: s.noteBackupFailure, log: s.log,
			leading: func() bool { return s.Node.Status().Leader == s.Self },
			list: func(ctx context.Context) ([]archive.Backup, error) {
				if store == nil { // the file of certificates may come later
					var err error
					store, err = s.backupStore(c)
					if err != nil {
						return nil, err
					}
				}
				return s.listAndMark(ctx, store)
			},
			save: func(ctx context.Context) error {
				if s.Node.Status().Replaying {
					return cmp.Or(s.Node.AwaitReadIndex(ctx), errReplayed)
				}
				if s.Machine.Loading() || s.Store.Revision() == 1 && s.Unused != nil && (s.Unused(ctx) || ctx.Err() != nil) {
					return errUnused
				}
				_, err := s.Save(ctx, c, new(atomic.Int64), new(atomic.Int64))
				return err
			},
		}
		if s3.IsURL(c.BackupTo) {
			b.poll = bucketPoll
		}
		return b.Run(ctx)
	})
}

// Failure returns why the last scheduled backup has failed, or "".
func (s *Service) Failure() string {
	if why := s.failure.Load(); why != nil {
		return *why
	}
	return ""
}

// Schedule describes the backups. It takes the time of the newest backup from its metric,
// so that the status and the alert agree.
func (s *Service) Schedule() *admin.BackupSchedule {
	c := s.settings.Config()
	if c.BackupTo == "" {
		return new(admin.BackupSchedule)
	}
	reply := &admin.BackupSchedule{To: c.BackupTo, Every: durationpb.New(c.BackupEvery)}
	var last dto.Metric
	if m := s.metrics.Load(); m != nil && m.last.Write(&last) == nil && last.GetGauge().GetValue() > 0 {
		reply.Newest = &timestamppb.Timestamp{Seconds: int64(last.GetGauge().GetValue())}
	}
	return reply
}

func (s *Service) noteBackupFailure(err error) {
	if err == nil {
		s.failure.Store(nil)
		return
	}
	why := status.Convert(err).Message()
	s.failure.Store(&why)
}

// snapshotPlace returns the folder or bucket of snapshots. Without backup-to there are only
// manual ones.
func snapshotPlace(c *settings.Config) string { return cmp.Or(c.BackupTo, c.ContinuousBackupTo) }

// backupStore returns this cluster's backups in a folder or a bucket. It does not connect.
func (s *Service) backupStore(c *settings.Config) (archive.MarkingStore, error) {
	if !s3.IsURL(snapshotPlace(c)) {
		return archive.Folder{Path: snapshotPlace(c), Cluster: s.ClusterID}, nil
	}
	at, err := s3.ParseURL(snapshotPlace(c))
	if err != nil {
		return nil, err
	}
	bucket, err := OpenBucket(c, at, s.ClusterID)
	if err != nil {
		return nil, err
	}
	return bucket, nil
}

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
