// SPDX-License-Identifier: Apache-2.0

package render

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// watcher watches the ranges that the last rendering has read.
type watcher struct {
	store   clientv3.Watcher
	changed chan struct{} // holds an element after a change or a failure
	newest  atomic.Int64  // the revision of the newest change
	failed  atomic.Bool   // a watch has ended: changes may be missed

	ranges  []keyRange
	stop    context.CancelFunc // nil if no watch runs
	running sync.WaitGroup
}

func newWatcher(store clientv3.Watcher) *watcher {
	return &watcher{store: store, changed: make(chan struct{}, 1)}
}

// follow watches these ranges for changes after a revision. Watches that already run for
// the same ranges go on.
func (w *watcher) follow(ctx context.Context, ranges []keyRange, revision int64) {
	if w.stop != nil && !w.failed.Load() && slices.Equal(w.ranges, ranges) {
		return
	}
	w.close()
	ctx, w.stop = context.WithCancel(clientv3.WithRequireLeader(ctx))
	w.ranges = ranges
	for _, r := range ranges {
		w.running.Go(func() { w.watch(ctx, r, revision+1) })
	}
}

func (w *watcher) watch(ctx context.Context, r keyRange, from int64) {
	for response := range w.store.Watch(ctx, r.key, r.options(clientv3.WithRev(from))...) {
		if response.Err() != nil {
			break
		}
		for _, event := range response.Events {
			w.note(event.GetKv().GetModRevision())
		}
	}
	if ctx.Err() == nil {
		w.failed.Store(true)
		w.signal()
	}
}

func (w *watcher) note(revision int64) {
	for {
		newest := w.newest.Load()
		if newest >= revision {
			return
		}
		if w.newest.CompareAndSwap(newest, revision) {
			w.signal()
			return
		}
	}
}

func (w *watcher) signal() {
	select {
	case w.changed <- struct{}{}:
	default:
	}
}

// outdated reports whether a rendering of this revision lacks a change, or may lack one.
func (w *watcher) outdated(revision int64) bool { return w.failed.Load() || w.newest.Load() > revision }

// close cancels the watches. The watcher can be reused.
func (w *watcher) close() {
	if w.stop != nil {
		w.stop()
		w.running.Wait()
	}
	w.stop = nil
	w.failed.Store(false)
}
