// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/backup"
	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/backup/s3"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/settings"
)

// backups makes a backup when the newest scheduled one in the folder or bucket is older
// than the interval.
//
// The folder alone decides that. Members that share one therefore take turns without
// talking to each other: the leader is first, and the others only save if it has not. A
// member with a folder of its own finds no backups of others there, and saves its own.
//
// Clocks jump and differ between members, so the time in a backup's name is used only for
// the first listing. From then on the monotonic clock measures the age of a backup.
type backups struct {
	to      string        // the folder or bucket
	poll    time.Duration // until it is read again, because another member may share it
	every   time.Duration
	list    func(context.Context) ([]archive.Backup, error)
	leading func() bool
	save    func(context.Context) error
	metrics backupMetrics
	failed  func(error) // called after each attempt; nil: it succeeded, or none was due
	log     *slog.Logger

	seen   map[string]bool // names in the last listing; nil before the first
	newest time.Time       // when the newest backup was made, with a monotonic reading
}

// errReplayed: the member has replayed its log instead of saving, and the backup may not
// be due any more.
var errReplayed = errors.New("the log was replayed")

const (
	folderPoll  = 5 * time.Second
	bucketPoll  = time.Minute     // each request costs money
	backupRetry = 5 * time.Minute // after a failure
)

type backupMetrics struct{ last, failing prometheus.Gauge }

func newBackupMetrics(r prometheus.Registerer) backupMetrics {
	m := backupMetrics{
		last: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "cleat_backup_last_timestamp_seconds", Help: "Time of the newest backup in backup-to; 0 if there is none.",
		}),
		failing: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "cleat_backup_failing", Help: "1 if this member should have made a backup and could not.",
		}),
	}
	r.MustRegister(m.last, m.failing)
	return m
}

// Run makes backups until ctx ends.
func (b *backups) Run(ctx context.Context) error {
	for backoff := backupRetry; ctx.Err() == nil; {
		wait, err := b.saveIfDue(ctx)
		if ctx.Err() != nil {
			return nil
		}
		b.metrics.failing.Set(0)
		b.failed(err)
		if err != nil {
			b.log.Warn("cannot make a backup; retrying", "folder", b.to, "cause", err)
			b.metrics.failing.Set(1)
			wait = backupRetry
		}
		if errors.Is(err, archive.ErrUndeletable) { // each attempt may leave an upload behind
			wait, backoff = backoff, max(backupRetry, min(2*backoff, b.every))
		} else {
			backoff = backupRetry
		}
		select {
		case <-ctx.Done():
		case <-time.After(wait):
		}
	}
	return nil
}

// saveIfDue makes a backup if it is due, and returns how long to wait.
func (b *backups) saveIfDue(ctx context.Context) (time.Duration, error) {
	all, err := b.list(ctx)
	if err != nil {
		return 0, err
	}
	b.observe(all)
	due := b.newest.Add(b.every)
	if !b.leading() {
		due = due.Add(b.every / 10)
	}
	if left := time.Until(due); left > 0 {
		return min(left, b.poll), nil
	}
	began := time.Now()
	switch err := b.save(ctx); {
	case errors.Is(err, errReplayed):
		return 0, nil
	case err != nil:
		return 0, err
	}
	if all, err = b.list(ctx); err == nil {
		b.observe(all)
	}
	b.newest = began // also if the backup is gone already
	return 0, err
}

// observe updates the age of the newest backup from a listing.
func (b *backups) observe(all []archive.Backup) {
	now, seen := time.Now(), b.seen
	b.seen = map[string]bool{}
	for _, each := range all {
		b.seen[each.Name()] = !each.Truncated()
	}
	if seen == nil {
		b.newest = now.Add(-b.every) // without a usable backup, the leader begins at once
	}
	all = slices.DeleteFunc(all, func(each archive.Backup) bool { return each.Diverged || each.Truncated() })
	if len(all) == 0 {
		return
	}
	archive.SortAt(all, now)
	latest := all[len(all)-1].Time
	if scheduled := slices.DeleteFunc(all, func(each archive.Backup) bool { return each.Manual }); len(scheduled) > 0 {
		last := scheduled[len(scheduled)-1]
		appeared := func(each archive.Backup) bool { return each.Revision == last.Revision && !seen[each.Name()] }
		switch age := now.Sub(last.Time); {
		case seen == nil && age >= 0:
			b.newest = now.Add(-min(age, 2*b.every))
		case seen != nil && slices.ContainsFunc(scheduled, appeared):
			b.newest = now
		}
	}
	if latest.After(now) {
		latest = b.newest
	}
	b.metrics.last.Set(float64(latest.Unix()))
}

// runBackups makes backups according to the settings.
func (d *Daemon) runBackups(ctx context.Context) error {
	metrics := newBackupMetrics(d.registry)
	d.backupMetrics.Store(&metrics)
	names := []string{"backup-to", "backup-every", "backup-keep", "backup-s3-endpoint", "backup-s3-region", "backup-s3-addressing", "backup-s3-ca-file"}
	return d.settings.Run(ctx, names, func(ctx context.Context, c *settings.Config) error {
		d.backupFailure.Store(nil)
		if c.BackupTo == "" {
			metrics.last.Set(0)
			metrics.failing.Set(0)
			return nil
		}
		var store archive.MarkingStore
		b := &backups{
			to: c.BackupTo, poll: folderPoll, every: c.BackupEvery, metrics: metrics, failed: d.noteBackupFailure, log: d.log,
			leading: func() bool { return d.node.Status().Leader == d.dir.MemberID() },
			list: func(ctx context.Context) ([]archive.Backup, error) {
				if store == nil { // the file of certificates may come later
					var err error
					if store, err = d.backupStore(c); err != nil {
						return nil, err
					}
				}
				return d.listAndMark(ctx, store)
			},
			save: func(ctx context.Context) error {
				if d.node.Status().Replaying {
					return cmp.Or(d.node.AwaitReadIndex(ctx), errReplayed)
				}
				_, err := d.saveBackup(ctx, c, new(atomic.Int64), new(atomic.Int64))
				return err
			},
		}
		if s3.IsURL(c.BackupTo) {
			b.poll = bucketPoll
			if s3.IsPlain(c.BackupS3Endpoint) {
				d.log.Warn("backups are sent unencrypted; use an https URL", "backup-s3-endpoint", c.BackupS3Endpoint)
			}
		}
		return b.Run(ctx)
	})
}

// noteBackupFailure keeps the reason for the status.
func (d *Daemon) noteBackupFailure(err error) {
	if err == nil {
		d.backupFailure.Store(nil)
		return
	}
	why := status.Convert(err).Message()
	d.backupFailure.Store(&why)
}

func (d *Daemon) backupStore(c *settings.Config) (archive.MarkingStore, error) {
	return openBackups(c, c.BackupTo, d.dir.ClusterID())
}

// openBackups returns the backups of a cluster, or of any if it is 0, in a folder or a
// bucket. It does not connect.
func openBackups(c *settings.Config, from string, cluster uint64) (archive.MarkingStore, error) {
	if !s3.IsURL(from) {
		return archive.Folder{Path: from, Cluster: cluster}, nil
	}
	at, err := s3.ParseURL(from)
	if err != nil {
		return nil, err
	}
	bucket, err := openBucket(c, at, cluster)
	if err != nil {
		return nil, err
	}
	return bucket, nil
}

func openBucket(c *settings.Config, at s3.Location, cluster uint64) (*s3.Bucket, error) {
	keys, err := credential.S3Keys()
	if err != nil {
		return nil, err
	}
	return s3.New(s3.Server{
		Endpoint: c.BackupS3Endpoint, Region: c.BackupS3Region, Addressing: c.BackupS3Addressing, CAFile: c.BackupS3CAFile, Keys: keys,
	}, at, cluster)
}

// saveBackup makes a scheduled backup.
func (d *Daemon) saveBackup(ctx context.Context, c *settings.Config, done, total *atomic.Int64) (archive.Backup, error) {
	return d.makeBackup(ctx, c, false, done, total)
}

// makeBackup makes a backup. If it is a scheduled one and a quorum confirms that it is
// current, it then deletes those that are no longer kept. It counts the bytes that are
// written and read back in done, and sets total.
func (d *Daemon) makeBackup(ctx context.Context, c *settings.Config, manual bool, done, total *atomic.Int64) (_ archive.Backup, err error) {
	if d.store.Salvaging() { // its state may have entries that were never committed
		return archive.Backup{}, status.Error(codes.FailedPrecondition, "cleat: a member that is being salvaged saves no backups: use cleatctl snapshot save")
	}
	keep, err := archive.ParseKeep(c.BackupKeep)
	if err != nil {
		return archive.Backup{}, err
	}
	store, err := d.backupStore(c)
	if err != nil {
		return archive.Backup{}, err
	}
	began := time.Now()
	before, err := d.listAndMark(ctx, store)
	if err != nil {
		return archive.Backup{}, fmt.Errorf("list the backups: %w", err)
	}
	current := d.catchUp(ctx) // then the backup has all that was committed when it began
	if !current {
		if err := d.checkAheadOfBackups(before); err != nil {
			return archive.Backup{}, err
		}
	}
	snapshot, revision, err := d.takeSnapshot(ctx)
	if err != nil {
		return archive.Backup{}, err
	}
	defer func() { err = errors.Join(err, snapshot.Close()) }()
	data := io.NewSectionReader(snapshot.Snapshot, 0, snapshot.Size())
	total.Store(2 * snapshot.Size())
	pause := func() error {
		done.Add(archive.BlockSize)
		return snapshot.pacer.rest()
	}
	saved, err := store.Save(ctx, archive.Backup{Time: began, Revision: revision, Manual: manual}, data, pause)
	if err != nil {
		return saved, err
	}
	deleted := 0
	if current {
		deleted, err = archive.PruneAfter(ctx, store, keep, before, saved)
	}
	if errors.Is(err, archive.ErrUndeletable) {
		if deleted > 0 {
			d.log.Warn("cannot delete some old backups", "folder", c.BackupTo, "cause", err)
		} else { // keys that cannot delete are a supported setup
			d.log.Info("the keys may not delete old backups, so backup-keep has no effect; let a lifecycle rule expire them", "folder", c.BackupTo, "cause", err)
		}
		err = nil
	}
	d.log.Info("backup saved", "folder", c.BackupTo, "file", saved.Name(), "bytes", saved.Size, "took", time.Since(began).Round(time.Millisecond), "deleted", deleted)
	return saved, err
}

// listAndMark lists the backups, and marks those as diverged that are ahead of the
// cluster. The listing precedes the read index, so a cluster that has lost nothing has at
// least the revision of each backup.
func (d *Daemon) listAndMark(ctx context.Context, store archive.MarkingStore) ([]archive.Backup, error) {
	all, err := store.List(ctx)
	if err != nil {
		return nil, err
	}
	ahead := func(b archive.Backup) bool { return !b.Diverged && b.Revision > d.store.Revision() }
	if !slices.ContainsFunc(all, ahead) || d.store.Salvaging() || !d.catchUp(ctx) {
		return all, nil
	}
	revision := d.store.Revision()
	for i, b := range all {
		if b.Diverged || b.Revision <= revision {
			continue
		}
		d.log.Error("the cluster is behind one of its backups, as after a start from an old disk image; the backup is kept until you delete it; "+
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
func (d *Daemon) checkAheadOfBackups(all []archive.Backup) error {
	if d.node.Status().Replaying {
		return d.errNotReplayed()
	}
	if len(all) == 0 {
		return nil
	}
	highest := slices.MaxFunc(all, func(a, b archive.Backup) int { return cmp.Compare(a.Revision, b.Revision) })
	if revision := d.store.Revision(); revision <= highest.Revision {
		return status.Errorf(codes.FailedPrecondition,
			"cleat: this member is at revision %d, may be behind the backup %s, and cannot catch up: "+
				"use another member, or start those that are down; cleatctl snapshot save still saves this member's data", revision, highest.Name())
	}
	return nil
}

// fetchBackup opens a backup. It fetches one from a bucket into the data directory, as
// long as the disk has space above the reserve.
func (d *Daemon) fetchBackup(ctx context.Context, b archive.Backup, done *atomic.Int64) (*os.File, error) {
	store, err := d.backupStore(d.config())
	if err != nil {
		return nil, err
	}
	pace := &pacer{ctx: ctx, resumed: time.Now()}
	return store.Open(ctx, b, d.dir.Path(), func() error {
		done.Add(archive.BlockSize)
		free, err := d.freeAboveReserve()
		if err == nil && free < 0 {
			err = fmt.Errorf("%w: the backup does not fit into %s", backup.ErrNoSpace, d.dir.Path())
		}
		return errors.Join(err, pace.rest())
	})
}

// backupService answers cleatctl backup.
func (d *Daemon) backupService() *adminserver.Backups {
	return &adminserver.Backups{
		Settings: func() adminserver.BackupSettings {
			c := d.config()
			return adminserver.BackupSettings{To: c.BackupTo, Every: c.BackupEvery, Keep: c.BackupKeep}
		},
		Store: func() (archive.Store, error) { return d.backupStore(d.config()) },
		Make: func(ctx context.Context, done, total *atomic.Int64) (archive.Backup, error) {
			return d.makeBackup(ctx, d.config(), true, done, total)
		},
		Fetch: d.fetchBackup,
	}
}
