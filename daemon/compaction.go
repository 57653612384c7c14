// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"log/slog"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// compactHistory compacts the history automatically, by etcd's rules:
//
//	periodic  Revisions older than the retention are compacted every hour, or
//	          every retention if that is shorter.
//	revision  All revisions but the newest ones are compacted every 5 minutes.
//
// Only the leader compacts. The age of a revision is the cluster's uptime since
// then, which the state stores. So neither a restart, a reload, a new leader nor
// the time of day changes it.
//
// It only proposes compactions; packages state and kv carry them out.

type compactor struct {
	retention time.Duration // periodic mode, else zero
	revisions int64         // revision mode, else zero
	revision  func() int64
	aged      func(time.Duration) int64 // the newest revision of at least that age that is not compacted, or zero
	mark      func(context.Context)     // records the age of the revisions
	leading   func() bool
	compact   func(ctx context.Context, revision int64) error
	log       *slog.Logger
}

const (
	maxCompactionInterval = time.Hour       // periodic mode
	checksPerInterval     = 10              // periodic mode
	revisionInterval      = 5 * time.Minute // revision mode
)

// Run compacts until ctx is done.
func (c *compactor) Run(ctx context.Context) error {
	switch {
	case c.retention > 0:
		c.runPeriodic(ctx)
	case c.revisions > 0:
		c.runByRevision(ctx)
	}
	return nil
}

func (c *compactor) runPeriodic(ctx context.Context) {
	every := min(c.retention, maxCompactionInterval) / checksPerInterval
	for left := 0; ; left-- { // checks until the next compaction
		if old := c.aged(c.retention); left <= 0 && old > 0 && c.leading() && c.compactAt(ctx, old) {
			left = checksPerInterval
		}
		if backoff.Sleep(ctx, every) != nil {
			return
		}
		if c.leading() {
			c.mark(ctx)
		}
	}
}

func (c *compactor) runByRevision(ctx context.Context) {
	var last int64
	for range backoff.Ticks(ctx, revisionInterval) {
		if old := c.revision() - c.revisions; old > 0 && old != last && c.leading() && c.compactAt(ctx, old) {
			last = old
		}
	}
}

// compactAt compacts to a revision. It returns true also if somebody else has
// done so.
func (c *compactor) compactAt(ctx context.Context, revision int64) bool {
	err := c.compact(ctx, revision)
	switch {
	case err == nil:
		c.log.Debug("history compacted", "revision", revision)
	case errors.Is(err, kv.ErrCompacted):
	case ctx.Err() != nil:
		return false
	default:
		c.log.Warn("cannot compact the history; retrying", "revision", revision, "cause", err)
		return false
	}
	return true
}

// compactHistory compacts according to the settings. When they change, it compacts at once
// what has become too old.
func compactHistory(ctx context.Context, v cluster.View, s *settings.Live, log *slog.Logger) error {
	return s.Run(ctx, []string{"auto-compaction-mode", "auto-compaction-retention"}, func(ctx context.Context, c *settings.Config) error {
		return newCompactor(v, s, c, log).Run(ctx)
	})
}

func newCompactor(v cluster.View, s *settings.Live, c *settings.Config, log *slog.Logger) *compactor {
	retention, revisions := c.Retention()
	return &compactor{
		retention: retention, revisions: revisions, revision: v.Store.Revision, log: log,
		aged: func(age time.Duration) int64 {
			if old := v.Machine.RevisionAged(age); old > v.Machine.OldestRevision() {
				return old
			}
			return 0
		},
		mark: func(ctx context.Context) { // the leader also does it once a minute, and logs a failure then
			if v.Store.Revision() > v.Machine.OldestRevision() {
				ctx, cancel := context.WithTimeout(ctx, s.Config().RequestTimeout())
				defer cancel()
				_ = v.AdvanceClock(ctx, time.Now())
			}
		},
		leading: func() bool {
			return v.Node.Status().Leader == v.Self && v.Machine.Source() == 0 && !v.Machine.Fence().Raised()
		},
		compact: func(ctx context.Context, revision int64) error {
			ctx, cancel := context.WithTimeout(ctx, s.Config().RequestTimeout())
			defer cancel()
			command := state.CompactCommand(cluster.Root, &pb.CompactionRequest{Revision: revision})
			_, err := cluster.Committed(v.Node.Propose(ctx, command))
			return err
		},
	}
}
