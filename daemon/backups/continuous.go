// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/objects"
	"github.com/cleatd/cleat/internal/backup/s3"
)

// OpenObjects returns a directory or a bucket. It does not connect.
func OpenObjects(c *settings.Config, place string) (objects.Store, error) {
	if !s3.IsURL(place) {
		return objects.Directory(place).WithNameCache(), nil
	}
	at, err := s3.ParseURL(place)
	if err != nil {
		return nil, err
	}
	bucket, err := OpenBucket(c, at, 0)
	if err != nil {
		return nil, err
	}
	return bucket.Objects(), nil
}

// ChainStatus is what a member knows of the continuous backup.
type ChainStatus struct {
	To       string // empty: it is off
	Chain    chain.ID
	Exposure time.Duration // at most the changes of this time are not in the backup
	Newest   chain.Moment  // that the recipients in effect can restore; zero if there is none
	Failure  string
	Gap      string // the last gap or fork that this process has found, for a day
}

// continuous is the part of the Service that outlives an archiver.
type continuous struct {
	owesBase atomic.Bool // a base is pending: the last one failed or was canceled, or the chain is broken
	unmarked atomic.Bool // the chain is broken, MarkBroken has failed, and no base has followed
	gaps     atomic.Int64

	mu      sync.Mutex
	status  ChainStatus // without Exposure
	gapAt   time.Time
	covered time.Time    // all changes before it can be restored
	index   uint64       // and all entries up to this one
	changes []seenChange // after index, the oldest first
}

// seenChange says that the cluster had no later change at a time.
type seenChange struct {
	index uint64
	at    time.Time
}

const maxSeenChanges = 1024

func (c *continuous) update(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// ChainStatus never waits for the target.
func (s *Service) ChainStatus() (status ChainStatus) {
	s.continuous.update(func() {
		status = s.continuous.status
		if status.To != "" && s.Machine.LastChange() > s.continuous.index {
			status.Exposure = time.Since(s.continuous.covered)
		}
		if time.Since(s.continuous.gapAt) > 24*time.Hour {
			status.Gap = ""
		}
	})
	return status
}

// RunContinuous keeps the continuous backup according to the settings.
func (s *Service) RunContinuous(run context.Context, r prometheus.Registerer) error {
	s.registerContinuous(r)
	names := []string{
		"continuous-backup-to", "continuous-backup-every", "continuous-backup-keep",
		"backup-s3-endpoint", "backup-s3-region", "backup-s3-addressing", "backup-s3-ca-file", "backup-s3-credentials",
	}
	return s.settings.Run(run, names, func(ctx context.Context, c *settings.Config) error {
		on := &s.continuous
		s.Node.KeepTrailingLog(c.ContinuousBackupTo != "")
		on.update(func() {
			on.status.Failure = ""
			if on.status.To != c.ContinuousBackupTo {
				on.status, on.covered, on.index, on.changes = ChainStatus{To: c.ContinuousBackupTo}, time.Now(), 0, nil
			}
		})
		if c.ContinuousBackupTo == "" {
			return nil
		}
		a := &archiver{
			Service: s,
			config:  c,
			retry:   backoff.Delay{Min: c.ContinuousBackupEvery, Max: backupRetry},
		}
		a.run(ctx)
		if run.Err() != nil {
			a.stop(context.WithoutCancel(run))
		}
		return nil
	})
}

func (s *Service) registerContinuous(r prometheus.Registerer) {
	r.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "cleat_backup_exposure_seconds",
			// tools/manual finds a metric only if its help is one literal.
			Help: "Upper bound of the age of the oldest change that the continuous backup lacks; 0 if it lacks none, -1 if it is off.",
		}, func() float64 {
			if status := s.ChainStatus(); status.To != "" {
				return status.Exposure.Seconds()
			}
			return -1
		}),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "cleat_backup_continuous_failing",
			Help: "1 if this member's last attempt to read or write the continuous backup has failed.",
		}, func() float64 { return float64(min(len(s.ChainStatus().Failure), 1)) }),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "cleat_backup_gaps_total",
			Help: "Times that this member could not continue the continuous backup, and has begun again with a base.",
		}, func() float64 { return float64(s.continuous.gaps.Load()) }),
	)
}

// publish updates the status.
func (a *archiver) publish() {
	now, change, on, failure := time.Now(), a.Machine.LastChange(), &a.continuous, ""
	if err := cmp.Or(a.failure, a.jobFailure); err != nil {
		failure = err.Error()
	}
	on.update(func() {
		if was := on.status.Failure; failure != "" && was == "" {
			a.log.Warn("the continuous backup is failing; retrying", "to", on.status.To, "cause", failure)
		} else if failure == "" && was != "" {
			a.log.Info("the continuous backup works again", "to", on.status.To)
		}
		// The chain may have been behind before the start, or may have lost an object.
		wentBack := a.restorable != nil && (on.index == 0 || a.restorable.To.Index < on.index)
		if wentBack && a.restorable.Revision < a.Store.Revision() {
			on.covered = slices.MinFunc([]time.Time{on.covered, a.restorable.Time.Add(-time.Second)}, time.Time.Compare)
		}
		on.status.Failure, on.status.Newest, on.index = failure, chain.Moment{}, 0
		if a.newest != nil {
			on.status.Chain = a.chain.ID
		}
		if a.restorable != nil {
			on.status.Newest, on.index = a.restorable.Moment, a.restorable.To.Index
		}
		if a.loading && a.Machine.Loading() {
			on.index = change
		}
		on.changes = append(on.changes, seenChange{change, now})
		for len(on.changes) > 0 && on.changes[0].index <= on.index {
			on.covered, on.changes = on.changes[0].at, on.changes[1:]
		}
		on.changes = on.changes[:min(len(on.changes), maxSeenChanges)]
	})
}
