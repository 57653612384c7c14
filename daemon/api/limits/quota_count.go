// SPDX-License-Identifier: Apache-2.0

package limits

import (
	"cmp"
	"context"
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
	// restFactor keeps frequent compactions from making the member count all the time: the
	// next count of a prefix begins after this multiple of the time that the last one took.
	restFactor = 10
	// retryInterval follows a count that has failed.
	retryInterval = time.Minute
)

// basis changes whenever the use of a prefix may have changed without a new version.
type basis struct {
	compacted   int64
	checkpoints uint64
}

// Run counts the prefixes until ctx is done: new ones, and all after a history compaction or
// the installation of a checkpoint.
func (q *Quotas) Run(ctx context.Context) {
	for {
		var check <-chan time.Time
		if q.Any() {
			q.countOutdated(ctx)
			check = time.After(checkInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-q.changed:
		case <-check:
		}
	}
}

func (q *Quotas) countOutdated(ctx context.Context) {
	now := basis{q.machine.Store().Compacted(), q.machine.Replacements()} // before the counts, which may be newer
	for _, one := range *q.current.Load() {
		start := time.Now()
		if one.isCounted() && one.basis == now || start.Before(one.notBefore) {
			continue
		}
		err := q.count(ctx, one)
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			q.log.Warn("cannot count a prefix that has a quota", "cause", err)
			one.notBefore = time.Now().Add(retryInterval)
			continue
		}
		one.basis, one.notBefore = now, time.Now().Add(restFactor*time.Since(start))
		if !one.isCounted() {
			close(one.counted)
		}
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
	scan, err := browse.Open(view.View, []kv.Range{browse.PrefixRange(prefix)}, silentStream(ctx.Err))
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
