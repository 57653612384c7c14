// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/backup/archive"
)

// schedule makes a backup when the newest scheduled one in the directory or bucket is older
// than the interval.
//
// The directory alone decides that. Members that share one therefore take turns without
// talking to each other: the leader is first, and the others only save if it has not. A
// member with a directory of its own finds no backups of others there, and saves its own.
//
// Clocks jump and differ between members, so the time in a backup's name is used only for
// the first listing. From then on the monotonic clock measures the age of a backup.
type schedule struct {
	to      string        // the directory or bucket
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

// errLoading: a second site has nothing to save until a load is complete.
var errLoading = errors.New("the cluster has not loaded its source")

const (
	directoryPoll = 5 * time.Second
	bucketPoll    = time.Minute     // each request costs money
	backupRetry   = 5 * time.Minute // after a failure
)

type backupMetrics struct{ last, failing prometheus.Gauge }

func newBackupMetrics(r prometheus.Registerer) backupMetrics {
	m := backupMetrics{
		last: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "cleat_backup_last_timestamp_seconds",
			Help: "Time of the newest backup in backup-to; 0 if there is none.",
		}),
		failing: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "cleat_backup_failing", Help: "1 if this member should have made a backup and could not.",
		}),
	}
	r.MustRegister(m.last, m.failing)
	return m
}

// Run makes backups until ctx is done.
func (b *schedule) Run(ctx context.Context) error {
	undeletable := backoff.Delay{Min: backupRetry, Max: b.every}
	awaitsRecipients := false
	for ctx.Err() == nil {
		wait, err := b.saveIfDue(ctx)
		if ctx.Err() != nil {
			return nil
		}
		b.metrics.failing.Set(0)
		b.failed(err)
		if err != nil {
			if !awaitsRecipients || !lacksRecipients(err) {
				b.log.Warn("cannot make a backup; retrying", "folder", b.to, "cause", err)
			}
			b.metrics.failing.Set(1)
			wait = backupRetry
		}
		awaitsRecipients = lacksRecipients(err)
		if awaitsRecipients { // another member may set them at any time, and the attempt has cost nothing
			wait = b.poll
		}
		if errors.Is(err, archive.ErrUndeletable) { // each attempt may leave an upload behind
			wait = undeletable.Next()
		} else {
			undeletable.Reset()
		}
		_ = backoff.Sleep(ctx, wait) // the loop checks ctx
	}
	return nil
}

// saveIfDue makes a backup if it is due, and returns how long to wait.
func (b *schedule) saveIfDue(ctx context.Context) (time.Duration, error) {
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
	case errors.Is(err, errLoading):
		return b.poll, nil
	case err != nil:
		return 0, err
	}
	all, err = b.list(ctx)
	if err == nil {
		b.observe(all)
	}
	b.newest = began // also if the backup is gone already
	return 0, err
}

// observe updates the age of the newest backup from a listing, which it overwrites.
func (b *schedule) observe(all []archive.Backup) {
	now := time.Now()
	seenBefore := b.seen
	b.seen = map[string]bool{}
	for _, each := range all {
		b.seen[each.Name()] = !each.Truncated() // a truncated one is new when it becomes complete
	}
	firstListing := seenBefore == nil
	if firstListing {
		b.newest = now.Add(-b.every) // without a usable backup, the leader begins at once
	}
	usable := slices.DeleteFunc(all, func(each archive.Backup) bool { return each.Diverged || each.Truncated() })
	if len(usable) == 0 {
		return
	}
	archive.SortAt(usable, now)
	latest := usable[len(usable)-1].Time

	// A manual backup counts for the metric, but does not postpone the next scheduled one.
	scheduled := slices.DeleteFunc(usable, func(each archive.Backup) bool { return each.Manual })
	if len(scheduled) > 0 {
		last := scheduled[len(scheduled)-1]
		age := now.Sub(last.Time)
		datedInFuture := age < 0
		appeared := slices.ContainsFunc(scheduled, func(each archive.Backup) bool {
			return each.Revision == last.Revision && !seenBefore[each.Name()]
		})
		switch {
		case firstListing && !datedInFuture:
			b.newest = now.Add(-min(age, 2*b.every))
		case !firstListing && appeared:
			b.newest = now
		}
	}
	if latest.After(now) { // one of the two clocks is wrong
		latest = b.newest
	}
	b.metrics.last.Set(float64(latest.Unix()))
}
