// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/cleatd/cleat/internal/backup/archive"
)

// testBackups is a member that saves empty backups to a directory, every hour.
type testBackups struct {
	*schedule
	leads, broken atomic.Bool
	saved         atomic.Int64
}

func startBackups(t *testing.T, ctx context.Context, dir string, leads bool) *testBackups {
	m := new(testBackups)
	m.leads.Store(leads)
	store := archive.Folder{Path: dir, Cluster: 1}
	m.schedule = &schedule{
		to: dir, list: store.List, poll: directoryPoll, every: time.Hour, leading: m.leads.Load, metrics: newBackupMetrics(prometheus.NewRegistry()), log: slog.New(slog.DiscardHandler),
		failed: func(error) {},
		save: func(ctx context.Context) error {
			if m.broken.Load() {
				return errors.New("the disk is full")
			}
			_, err := store.Save(ctx, archive.Backup{Time: time.Now(), Revision: 1}, bytes.NewReader(nil), func() error { return nil })
			m.saved.Add(1)
			return err
		},
	}
	go func() {
		if err := m.Run(ctx); err != nil {
			t.Error(err)
		}
	}()
	return m
}

func (m *testBackups) failing(t *testing.T) bool {
	t.Helper()
	var value dto.Metric
	if err := m.metrics.failing.Write(&value); err != nil {
		t.Fatal(err)
	}
	return value.GetGauge().GetValue() == 1
}

// Of the members that share a directory, one saves: the leader, or another if that fails.
func TestBackups_MembersShareADirectory(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		one, two := startBackups(t, ctx, dir, true), startBackups(t, ctx, dir, false)
		check := func(after time.Duration, first, second int64) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()
			if a, b := one.saved.Swap(0), two.saved.Swap(0); a != first || b != second {
				t.Errorf("they saved %d and %d backups, want %d and %d", a, b, first, second)
			}
		}
		check(3*time.Hour+time.Minute, 4, 0)
		one.leads.Store(false)
		two.leads.Store(true)
		check(3*time.Hour, 0, 3)
		two.broken.Store(true)
		check(3*time.Hour, 2, 0) // a tenth of an hour late each time
		one.broken.Store(true)
		check(2*time.Hour, 0, 0)
		if !one.failing(t) || !two.failing(t) {
			t.Error("without a backup no member reports a failure")
		}
		two.broken.Store(false)
		check(5*time.Minute, 0, 1)
		check(time.Minute, 0, 0)
		if two.failing(t) {
			t.Error("the member reports a failure after a backup")
		}
	})
}

// Whatever the names say, a member saves once in each interval.
func TestBackups_KeepTheirIntervalWithWrongClocks(t *testing.T) {
	for name, c := range map[string]struct {
		hours    []int // the dates of existing backups
		revision int64
		content  int // bytes
		want     int64
	}{
		"one is from the future":           {[]int{9000}, 1, 32, 4},
		"the clock has gone back":          {[]int{1, 2, 3, 4}, 1, 32, 4},
		"the newest is truncated":          {[]int{0}, 1, 7, 4},
		"a higher revision is dated ahead": {[]int{9000}, 5, 32, 4},
		"one was just made":                {[]int{0}, 1, 32, 3},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				for _, hour := range c.hours {
					b := archive.Backup{Cluster: 1, Time: time.Now().Add(time.Duration(hour)*time.Hour - time.Second), Revision: c.revision}
					if err := os.WriteFile(filepath.Join(dir, b.Name()), make([]byte, c.content), 0o600); err != nil {
						t.Fatal(err)
					}
				}
				m := startBackups(t, t.Context(), dir, true)
				time.Sleep(3*time.Hour + time.Minute)
				synctest.Wait()
				if got := m.saved.Load(); got != c.want {
					t.Errorf("%d backups, want %d", got, c.want)
				}
			})
		})
	}
}

func TestBackups_ManualOnesDoNotDelayTheSchedule(t *testing.T) {
	store := archive.Folder{Path: t.TempDir(), Cluster: 1}
	synctest.Test(t, func(t *testing.T) {
		m := startBackups(t, t.Context(), store.Path, true)
		for range 5 {
			time.Sleep(25 * time.Minute)
			b := archive.Backup{Time: time.Now(), Revision: 1, Manual: true}
			if _, err := store.Save(t.Context(), b, bytes.NewReader(nil), func() error { return nil }); err != nil {
				t.Fatal(err)
			}
		}
		if got := m.saved.Load(); got != 3 {
			t.Errorf("%d scheduled backups in two hours, want 3", got)
		}
	})
}

func TestBackups_BackOffWhenAttemptsLeaveUploadsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		attempts := 0
		b := &schedule{
			every: time.Hour, metrics: newBackupMetrics(prometheus.NewRegistry()), log: slog.New(slog.DiscardHandler),
			list:    func(context.Context) ([]archive.Backup, error) { return nil, nil },
			leading: func() bool { return true },
			save:    func(context.Context) error { attempts++; return archive.ErrUndeletable },
			failed:  func(error) {},
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Hour)
		defer cancel()
		if err := b.Run(ctx); err != nil || attempts != 6 { // after 0, 5, 15, 35, 75 and 135 minutes
			t.Errorf("%d attempts, %v, want 6", attempts, err)
		}
	})
}
