// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/state"
)

// clock is the leader's part in keeping the cluster's time. It records when revisions were
// made, and deletes the records of the ledger that have expired.
type clock struct {
	cluster.View
	log *slog.Logger
}

const (
	collectInterval = time.Minute
	collectBatch    = 1000 // records in one command

	// collectUptime is the uptime until which a cluster deletes no records. Before, a single
	// wrong reading of the clock, as at a restore or an upgrade, would confirm itself.
	// The confirmed time has no such guard: a rotation would wait a day with a right clock.
	collectUptime = 24 * time.Hour
)

func (c clock) collectExpired(ctx context.Context) error {
	for range backoff.Ticks(ctx, collectInterval) {
		if err := c.collect(ctx, time.Now()); err != nil && ctx.Err() == nil {
			c.log.Warn("cannot delete expired ledger records; retrying", "cause", err)
		}
	}
	return nil
}

// collect advances the cluster's clock, and deletes what has expired both by it and by
// now, the time of day.
func (c clock) collect(ctx context.Context, now time.Time) error {
	if err := c.AdvanceClock(ctx, now); err != nil || c.Machine.Uptime() < collectUptime {
		return err
	}
	return c.deleteExpired(ctx, c.Machine.ConfirmedTime(now))
}

// deleteExpired deletes everything that has expired at now, in several commands if
// necessary.
func (c clock) deleteExpired(ctx context.Context, now time.Time) error {
	for {
		due, err := c.Machine.LedgerHasExpired(now)
		if err != nil || !due {
			return err
		}
		if _, err := cluster.Committed(c.Node.Propose(ctx, state.LedgerExpireCommand(now, collectBatch))); err != nil {
			return err
		}
	}
}

// timeInterval is the shortest time between two records of the leader's time.
const timeInterval = time.Second

// recordTimes records when keys, users and leases have changed, while this member leads in term.
// An idle cluster records nothing, and the first change after that gets its time at once.
func (c clock) recordTimes(ctx context.Context, term uint64) error {
	for c.Await(ctx, c.Machine.RecordsTimes) == nil { // otherwise another member leads
		if err := c.Machine.AwaitUntimed(ctx); ctx.Err() != nil {
			return nil
		} else if err != nil {
			return err
		}
		_, err := cluster.Committed(c.Node.Propose(ctx, state.TimeCommand(term, time.Now())))
		if err != nil && ctx.Err() == nil {
			c.log.Warn("cannot record the time of changes; retrying", "cause", err)
		}
		_ = backoff.Sleep(ctx, timeInterval) // the loop checks ctx
	}
	return nil
}
