// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/state"
)

// lead runs the tasks of the leader while this member leads in term.
func (d *Daemon) lead(ctx context.Context, term uint64) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return d.keepLeases(ctx, term) })
	g.Go(func() error { return d.collectExpired(ctx) })
	g.Go(func() error { return d.completeChanges(ctx) })
	g.Go(func() error { return d.raiseFormat(ctx) })
	g.Go(func() error { return d.recordTimes(ctx, term) })
	g.Go(func() error { return d.checkCorruption(ctx) })
	g.Go(func() error { return d.handOverWhenShort(ctx) })
	return g.Wait()
}

// raiseFormat switches the cluster to the newest data format as soon as all
// members can read it.
func (d *Daemon) raiseFormat(ctx context.Context) error {
	for {
		changed := d.machine.MembersChanged()
		var retry <-chan time.Time
		if next := d.commonFormat(); next > d.machine.Format() {
			_, err := cluster.Committed(d.node.Propose(ctx, state.FormatCommand(next)))
			switch {
			case err == nil && d.dir.Created(): // no older version has ever run here
			case err == nil:
				d.log.Info("data format upgraded: older versions of cleatd can no longer run in this cluster", "format", next)
			case ctx.Err() == nil:
				d.log.Warn("cannot upgrade the data format; retrying", "format", next, "cause", err)
				retry = time.After(time.Second)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-retry:
		}
	}
}

// commonFormat returns the newest format that all members can read, zero while
// that is unknown for one of them.
func (d *Daemon) commonFormat() uint32 {
	for _, m := range d.node.Members() {
		if record, known := d.machine.Member(m.ID); !known || record.Unstarted {
			return 0
		}
	}
	return d.machine.CommonFormat()
}

// checkFormat refuses a member that cannot read the cluster's data format.
func (d *Daemon) checkFormat(newest uint32) error {
	if format := d.machine.Format(); format > newest {
		return status.Errorf(codes.OutOfRange,
			"the cluster uses data format %d, but that machine's cleatd supports only %d: install a newer cleatd there", format, newest)
	}
	return nil
}

const (
	collectInterval = time.Minute
	collectBatch    = 1000 // records in one command
)

// collectExpired deletes expired records from the ledger while this member
// leads.
func (d *Daemon) collectExpired(ctx context.Context) error {
	tick := time.NewTicker(collectInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if err := d.collect(ctx, time.Now()); err != nil && ctx.Err() == nil {
			d.log.Warn("cannot delete expired ledger records; retrying", "cause", err)
		}
	}
}

// collect deletes everything that has expired at now, in several commands if
// necessary.
func (d *Daemon) collect(ctx context.Context, now time.Time) error {
	for {
		due, err := d.machine.LedgerHasExpired(now)
		if err != nil || !due {
			return err
		}
		if _, err := cluster.Committed(d.node.Propose(ctx, state.LedgerExpireCommand(now, collectBatch))); err != nil {
			return err
		}
	}
}
