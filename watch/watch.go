// SPDX-License-Identifier: Apache-2.0

// Package watch delivers events to watchers.
//
// One [Hub] follows the history of a store for all watchers. A [Cursor] is one
// watcher's position in that history. Watchers pull their events, so a slow one
// never blocks the others. An event costs the hub work only for the cursors
// that watch its key.
//
// A cursor receives every event of its range from its start on, exactly once
// and in order, with all events of a revision in one [Batch]; or it fails
// because a compaction removed some of them. That happens only if its start was
// compacted when it was created, or if it is so far behind that the events have
// left the store's memory.
//
//	           dispatch                 Take
//	history ──────────────► pending ────────────► watcher     attached
//	   │                       │ too many                        ▲
//	   │                       ▼                                 │ near the end
//	   └───────────────── dropped; read again ───► watcher     behind
//
// An attached cursor has a list of pending events, which cursors share. The
// list is limited for each cursor and for all together. If a cursor exceeds its
// limit, or if all together do and it was not served for the longest time, its
// pending events are dropped. It is then behind: it uses no memory and reads
// the history in chunks when its watcher asks. When it has almost reached the
// end, it is attached again before it reads the last chunk. New events become
// pending meanwhile, so none is missed or delivered twice.
//
// A client with many cursors puts them into a [Group] and serves them from one
// goroutine.
package watch

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/kv"
)

var (
	// ErrClosed: the cursor or its group was closed.
	ErrClosed = errors.New("watch: closed")
	// ErrStopped: the hub no longer follows the history.
	ErrStopped = errors.New("watch: the hub has stopped")
)

// CompactedError: a compaction removed events that a cursor had not received.
// It wraps [kv.ErrCompacted].
type CompactedError struct {
	Revision int64 // the first revision that can still be watched
}

func (e *CompactedError) Error() string {
	return fmt.Sprintf("watch: events before revision %d have been compacted", e.Revision)
}

func (e *CompactedError) Unwrap() error { return kv.ErrCompacted }

// Source is the history that a hub follows, such as *kv.Store.
type Source interface {
	Revision() int64
	Compacted() int64
	Wait(ctx context.Context, rev int64) error
	Events(r kv.Range, from, to int64, maxBytes int) (events []kv.Event, next int64, err error)
	Range(r kv.Range, o kv.ReadOptions) (kv.Result, error)
}

// recentSource is a Source that keeps recent events in memory, even if they are
// compacted. The hub reads events after their commit, so without it a compaction
// could overtake watchers that are up to date. It also streams a revision with very many
// events, so that the hub holds only those that are watched.
type recentSource interface {
	RecentEvents(r kv.Range, from, to int64, maxBytes int) (events []kv.Event, next int64, ok bool)
	RetainEvents(from int64)
	LargeRevision(rev int64) iter.Seq[kv.Event]
}

var _ recentSource = (*kv.Store)(nil)

// noRecentEvents is the recentSource of a Source that keeps none.
type noRecentEvents struct{}

func (noRecentEvents) RecentEvents(kv.Range, int64, int64, int) ([]kv.Event, int64, bool) {
	return nil, 0, false
}

func (noRecentEvents) RetainEvents(int64) {}

func (noRecentEvents) LargeRevision(int64) iter.Seq[kv.Event] { return nil }

// Options configure a [Hub]. All are optional.
type Options struct {
	Logger     *slog.Logger
	Registerer prometheus.Registerer
	// PendingBytes replaces MaxPendingBytes and scales the other limits with it, so
	// that little traffic reaches them.
	PendingBytes int
}

const (
	// MaxPendingBytes limits the memory of one cursor's pending events. A
	// cursor that exceeds it drops them all and uses no memory until it is
	// served.
	MaxPendingBytes = 1 << 20
	// MaxTotalPendingBytes limits the memory of all pending events of a hub; an
	// event that cursors share counts once.
	MaxTotalPendingBytes = 64 << 20
	// MaxBatchBytes limits a [Batch], unless a single revision is larger. It is
	// small enough for any client and large enough to make sending efficient.
	MaxBatchBytes = 512 << 10
)

// maxRevisionEvents limits the events of one revision in a [Delivery] of a [Hub.StreamingGroup],
// which leaves larger revisions in the store. A smaller one is read whole, however long its keys
// are, and no memory pool counts that.
const maxRevisionEvents = 4096

type limits struct {
	events         int   // pending events of one cursor
	bytes          int   // bytes of one cursor's pending events
	total          int   // bytes of all pending events
	batch          int   // bytes in a batch
	scanRevisions  int64 // revisions covered by one read of the history
	attachDistance int64 // distance from the current revision at which a cursor is attached
}

func defaultLimits() limits {
	return limits{
		events:         4096,
		bytes:          MaxPendingBytes,
		total:          MaxTotalPendingBytes,
		batch:          MaxBatchBytes,
		scanRevisions:  1_000_000, // the source limits the work of a read
		attachDistance: 100,
	}
}

func (o Options) limits() limits {
	n := o.PendingBytes
	if n == 0 {
		return defaultLimits()
	}
	return limits{
		events:         2 + n/512,
		bytes:          n,
		total:          2 * n,
		batch:          n / 2,
		scanRevisions:  2 + int64(n)/256,
		attachDistance: int64(n) / 512,
	}
}
