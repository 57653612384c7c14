// SPDX-License-Identifier: Apache-2.0

package limits

import (
	"cmp"
	"context"
	"errors"
	"runtime"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/browse"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

const (
	// checkInterval is how often the member checks whether a count is outdated.
	checkInterval = time.Second
	// restFactor keeps frequent compactions from making the member count all the time: it counts
	// known prefixes again only after this multiple of the time that the last counts took.
	restFactor = 10
	// retryInterval follows a count that has failed.
	retryInterval = time.Minute
	// Each prefix first gets firstTurn. Those that need more are counted again with turnFactor
	// times as much, so that a small prefix does not wait for a large one.
	firstTurn, turnFactor = 10 * time.Millisecond, 8
)

var errTurnOver = errors.New("limits: the count needs more time")

// basis changes whenever the use of a prefix may have changed without a new version.
type basis struct {
	compacted   int64
	checkpoints uint64
}

// Run counts the prefixes until ctx is done: new ones, and all after a history compaction or
// the installation of a checkpoint.
func (q *Quotas) Run(ctx context.Context) {
	var rested time.Time
	for {
		var check <-chan time.Time
		if q.Any() {
			start := time.Now()
			again := !start.Before(rested)
			wait := checkInterval
			if err := q.countOutdated(ctx, again); err != nil && ctx.Err() == nil {
				q.log.Warn("cannot count a prefix that has a quota", "cause", err)
				wait = retryInterval
			}
			if again {
				rested = time.Now().Add(restFactor * time.Since(start))
			}
			check = time.After(wait)
		}
		select {
		case <-ctx.Done():
			return
		case <-q.changed:
		case <-check:
		}
	}
}

// countOutdated counts the new prefixes, and with again those whose count is outdated. It
// returns the first error.
func (q *Quotas) countOutdated(ctx context.Context, again bool) (first error) {
	now := basis{q.machine.Store().Compacted(), q.machine.Replacements()} // before the counts, which may be newer
	pending := slices.DeleteFunc(slices.Clone(*q.current.Load()), func(one quota) bool {
		return one.isCounted() && (!again || one.basis == now)
	})
	for turn := firstTurn; len(pending) > 0 && ctx.Err() == nil; turn *= turnFactor {
		pending = slices.DeleteFunc(pending, func(one quota) bool {
			turnCtx, cancel := context.WithTimeoutCause(ctx, turn, errTurnOver)
			defer cancel()
			err := q.count(turnCtx, one)
			if errors.Is(err, errTurnOver) {
				return false
			}
			if err == nil {
				one.noteCount(now)
			}
			first = cmp.Or(first, err)
			return true
		})
	}
	return first
}

func (u *usage) noteCount(at basis) {
	u.basis = at
	if !u.isCounted() {
		close(u.counted)
	}
}

func (q *Quotas) count(ctx context.Context, one quota) (err error) {
	var view state.View
	var applied int64
	q.machine.BetweenBatches(func() { // so that each version is either in the view, or added later
		applied = one.applied.Load()
		view, err = q.machine.BackgroundView()
	})
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, view.Close()) }()
	prefix := []byte(one.Prefix)
	scan, err := browse.Open(view.View, []kv.Range{browse.PrefixRange(prefix)}, silentStream(func() error {
		runtime.Gosched() // requests come first
		return context.Cause(ctx)
	}))
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, scan.Close()) }()
	response, err := scan.Usage(&admin.UsageRequest{Prefix: prefix})
	if err != nil {
		return err
	}
	total := response.(*admin.UsageResponse).Total
	one.offset.Store(total.LiveBytes + total.HistoryBytes - applied)
	return nil
}

// silentStream asks a scan for no progress, and stops it with the function's error.
type silentStream func() error

func (stop silentStream) Step() (bool, error) { return false, stop() }
func (silentStream) Send(proto.Message) error { return nil }
