// SPDX-License-Identifier: Apache-2.0

// Package backups takes a member's snapshots, and saves and prunes its backups.
//
// A backup is one of two kinds, and a target is the directory or bucket that holds it:
//
//	                    when it is saved   how                    what is deleted
//	snapshots           schedule.go        save.go                save.go, archive.PruneAfter
//	continuous backup   archiver.go        archiver_history.go,   archiver_prune.go,
//	                                       archiver_jobs.go       chain.Chain.Prune
//
// The invariant: a restore takes the latest backup, so one that may lack a write must never follow
// or displace one that has it. A member therefore prunes only after a quorum has confirmed that it
// is current (archiver_prune.go has one exception), and leaves alone what it finds to be ahead of
// its cluster.
//
// A member deletes only backups that have its own cluster ID in their name. Every restore and
// recovery gives a new ID, so the backups from which a cluster was restored, and those of a drill
// in the same target, stay until an operator deletes them. histories.go only reports them.
//
// All backups of a cluster are encrypted to the same recipients; recipients.go has the rule.
//
// Package backup writes the snapshot format, and package chain that of a continuous backup.
// Packages internal/backup/archive and internal/backup/s3 store the files.
package backups

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/disk"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/s3"
)

// Service makes the snapshots and backups of one member. It is safe for concurrent use.
type Service struct {
	cluster.View

	dir      string // for temporary files
	reserve  *disk.Reserve
	settings *settings.Live
	log      *slog.Logger

	continuous continuous
	surveys    surveys

	snapshotSlot chan struct{}                 // full while a snapshot is made
	metrics      atomic.Pointer[backupMetrics] // nil until Run
	failure      atomic.Pointer[string]        // of the last backup; nil: it succeeded

	plaintextTargets sync.Map // by targetID; those in which findRecipients has found plaintext
}

// New returns a service that writes temporary files to dir, above the reserve.
func New(v cluster.View, dir string, reserve *disk.Reserve, s *settings.Live, log *slog.Logger) *Service {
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
			s.log.Warn("requests to the bucket can be read and altered; use an https URL",
				"backup-s3-endpoint", c.BackupS3Endpoint)
		}
		if c.BackupTo == "" {
			metrics.last.Set(0)
			metrics.failing.Set(0)
			return nil
		}
		var store archive.MarkingStore
		b := &schedule{
			to:      c.BackupTo,
			poll:    directoryPoll,
			every:   c.BackupEvery,
			metrics: metrics,
			failed:  s.noteBackupFailure,
			log:     s.log,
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
				if s.Machine.Loading() {
					return errLoading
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
	response := &admin.BackupSchedule{To: c.BackupTo, Every: durationpb.New(c.BackupEvery)}
	var last dto.Metric
	if m := s.metrics.Load(); m != nil && m.last.Write(&last) == nil && last.GetGauge().GetValue() > 0 {
		response.Newest = &timestamppb.Timestamp{Seconds: int64(last.GetGauge().GetValue())}
	}
	return response
}

func (s *Service) noteBackupFailure(err error) {
	if err == nil {
		s.failure.Store(nil)
		return
	}
	why := status.Convert(err).Message()
	s.failure.Store(&why)
}

// snapshotPlace returns the directory or bucket of snapshots. Without backup-to there are only
// manual ones.
func snapshotPlace(c *settings.Config) string { return cmp.Or(c.BackupTo, c.ContinuousBackupTo) }

// backupStore returns this cluster's backups in a directory or a bucket. It does not connect.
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
