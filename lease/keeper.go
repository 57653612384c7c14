// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/internal/backoff"
)

const (
	// checkpointInterval limits how much time a long lease gains when the
	// leader changes.
	checkpointInterval = 5 * time.Minute

	// expireBatch is small because each lease is a revision with any number of
	// deletions, and other writers wait for the whole batch.
	expireBatch     = 128
	checkpointBatch = 1000

	minBackOff = 100 * time.Millisecond
	maxBackOff = 5 * time.Second

	// confirmTimeout limits how long Remaining waits for the quorum.
	confirmTimeout = 5 * time.Second
)

// KeeperOptions configure a [Keeper]. Logger and Registerer may be nil.
//
// All functions are called with the term that was passed to [Keeper.Run].
//
// ConfirmLeadership returns nil if this member is certain to lead in term, and
// no other member has led since the call.
//
// Expire and Checkpoint propose a command and return when this member has
// applied it. The command must have no effect in another term: a leader that
// was suspended finds all leases expired when it wakes, although another leader
// keeps them alive. It must also ignore references that [Table.Contains]
// denies, because the lease may have been revoked and its ID granted again. A
// failed expiry is retried. Checkpoint must not time out while this member
// leads: otherwise a renewal could be recorded before the checkpoint that it
// resets.
type KeeperOptions struct {
	ConfirmLeadership func(ctx context.Context, term uint64) error
	Expire            func(ctx context.Context, term uint64, refs []Ref) error
	Checkpoint        func(ctx context.Context, term uint64, remaining map[Ref]int64) error
	Logger            *slog.Logger
	Registerer        prometheus.Registerer

	// CheckpointInterval is the time between two checkpoints of a lease. Zero: 5 minutes.
	CheckpointInterval time.Duration

	// Grace returns the recorded remaining time of the grace period, and ShortenGrace records a
	// smaller one. If both are nil, there is no such period.
	Grace        func() (Grace, error)
	ShortenGrace func(ctx context.Context, left time.Duration) error
}

// Keeper measures the time of leases while this member leads. Its methods may
// be called concurrently.
type Keeper struct {
	table   *Table
	options KeeperOptions
	log     *slog.Logger
	metrics keeperMetrics
	epoch   time.Time

	mu     sync.Mutex
	clocks *clocks // nil unless Run is running
}

// NewKeeper returns a keeper for the table's leases. It does nothing before
// Run.
func NewKeeper(t *Table, o KeeperOptions) *Keeper {
	log := cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	return &Keeper{table: t, options: o, log: log, metrics: newKeeperMetrics(o.Registerer), epoch: time.Now()}
}

// Run measures time and revokes expired leases until ctx is done; it returns ctx's
// error. Call it only while this member leads in term and after the state
// contains everything committed before. Every lease starts with the time of its
// last checkpoint, or with its whole TTL; an inherited one starts after the grace period.
func (k *Keeper) Run(ctx context.Context, term uint64) error {
	s, err := k.begin(term)
	if err != nil {
		return err
	}
	defer k.end(s)
	timer := time.NewTimer(0)
	defer timer.Stop()
	delay := backoff.Delay{Min: minBackOff, Max: maxBackOff}
	for ctx.Err() == nil {
		expired, checkpoints, idle := k.takeDue(s)
		err := errors.Join(k.expire(ctx, s, expired), k.checkpoint(ctx, s, checkpoints))
		untilRecord, failed := k.recordGrace(ctx, &s.grace)
		idle, err = min(idle, untilRecord), errors.Join(err, failed)
		switch {
		case ctx.Err() != nil:
			continue
		case err != nil:
			after := delay.Next()
			k.log.Warn("lease expiry or checkpoint failed, will retry", "after", after, "err", err)
			timer.Reset(after)
			wait(ctx, timer.C, nil)
		default:
			delay.Reset()
			timer.Reset(idle)
			wait(ctx, timer.C, s.changes.wake)
		}
	}
	return ctx.Err()
}

func wait(ctx context.Context, timer <-chan time.Time, wake <-chan struct{}) {
	select {
	case <-timer:
	case <-wake:
	case <-ctx.Done():
	}
}

var errRunning = errors.New("lease: the keeper is already running")

func (k *Keeper) begin(term uint64) (_ *clocks, err error) {
	var grace Grace
	if k.options.Grace != nil {
		grace, err = k.options.Grace()
		if err != nil {
			return nil, fmt.Errorf("read the grace period: %w", err)
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.clocks != nil {
		return nil, errRunning
	}
	leases, changes := k.table.subscribe()
	s := &clocks{term: term, changes: changes, byID: make(map[int64]*clock, len(leases)), ended: make(chan struct{})}
	s.interval = cmp.Or(k.options.CheckpointInterval, checkpointInterval)
	now := k.now()
	s.grace = startGrace(now, grace)
	for _, l := range leases {
		s.start(s.grace.startOf(now, l), l)
	}
	k.clocks = s
	return s, nil
}

func (k *Keeper) end(s *clocks) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.table.unsubscribe()
	k.clocks = nil
	close(s.ended)
}

// Remaining returns the remaining time of a lease. It confirms the leadership,
// because the clocks of a deposed leader run out while its successor renews the
// leases. It fails with [ErrNotFound] or [ErrNotLeading].
func (k *Keeper) Remaining(id int64) (time.Duration, error) {
	left, term, err := k.remaining(id)
	ctx, cancel := context.WithTimeout(context.Background(), confirmTimeout)
	defer cancel()
	err = k.confirmed(ctx, term, err)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return 0, ErrNotLeading
	case err != nil:
		return 0, err
	}
	return left, nil
}

// Estimate is Remaining for display: it does not confirm the leadership.
func (k *Keeper) Estimate(id int64) (left time.Duration, known bool) {
	left, _, err := k.remaining(id)
	return left, err == nil
}

func (k *Keeper) remaining(id int64) (left time.Duration, term uint64, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.clocks == nil {
		return 0, 0, ErrNotLeading
	}
	c, now := k.clockLocked(id)
	if c == nil {
		return 0, k.clocks.term, ErrNotFound
	}
	return time.Duration(max(c.deadline-now, 0)), k.clocks.term, nil
}

// ByExpiry returns the IDs of all leases in the order in which they expire. Those
// that expire at the same time are in the order of their grants. It does not
// confirm the leadership, so the result must not decide which leases exist. It
// fails with [ErrNotLeading].
func (k *Keeper) ByExpiry() ([]int64, error) {
	type expiry struct {
		lease    Lease
		deadline moment
	}
	k.mu.Lock()
	if k.clocks == nil {
		k.mu.Unlock()
		return nil, ErrNotLeading
	}
	k.clocks.applyChanges(k.now)
	all := make([]expiry, 0, len(k.clocks.byID))
	for _, c := range k.clocks.byID {
		all = append(all, expiry{c.lease, c.deadline})
	}
	k.mu.Unlock()
	slices.SortFunc(all, func(a, b expiry) int {
		return cmp.Or(cmp.Compare(a.deadline, b.deadline), compareGrants(a.lease, b.lease))
	})
	ids := make([]int64, len(all))
	for i, e := range all {
		ids[i] = e.lease.ID
	}
	return ids, nil
}

// clockLocked returns a lease's clock, or nil, after applying the table's
// changes, and a moment after them: a renewed lease expires after those granted
// before. The keeper must be running.
func (k *Keeper) clockLocked(id int64) (*clock, moment) {
	k.clocks.applyChanges(k.now)
	return k.clocks.byID[id], k.now()
}

func (k *Keeper) now() moment { return moment(time.Since(k.epoch)) }
