// SPDX-License-Identifier: Apache-2.0

package history

import (
	"context"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Watcher is everything that one watcher received.
type Watcher struct {
	member        int
	prefix        string
	prev          bool
	fromNow       bool // watches from the current revision on
	startRevision int64

	mu           sync.Mutex // guards the fields below and startRevision
	ended        bool
	events       []change
	responseEnds []int // number of events received by the end of each response
	progress     []progressNotification
	err          error
}

// progressNotification is a revision up to which the member has sent all
// events, and the number of events received by then.
type progressNotification struct {
	revision int64
	events   int
}

// useWatches opens one watch after another, from a past or the current
// revision. The last one runs until drain ends, to receive the last events.
func (c *Client) useWatches(work, drain context.Context, member int) {
	for work.Err() == nil {
		w := &Watcher{
			member: member, prefix: []string{"", Registers, Leased, markers}[c.rng.IntN(4)],
			prev: c.rng.IntN(3) == 0, fromNow: c.rng.IntN(2) == 0,
		}
		if !w.fromNow {
			w.startRevision = c.history.pastRevision(c.rng.Int64N(2000))
		}
		span, cancel := context.WithCancel(drain)
		enough := time.AfterFunc(3*time.Second+time.Duration(c.rng.Int64N(int64(15*time.Second))), func() {
			if work.Err() == nil {
				w.finish()
				cancel()
			}
		})
		if c.rng.IntN(2) == 0 {
			span = clientv3.WithRequireLeader(span)
		}
		w.Run(span, c.history, c.conn)
		enough.Stop()
		cancel()
		c.pause(work)
	}
}

// NewWatcher returns a watcher of all keys from a revision on, or from the
// current one if it is 0.
func NewWatcher(start int64) *Watcher { return &Watcher{startRevision: start, fromNow: start == 0} }

// Run watches until ctx ends.
func (w *Watcher) Run(ctx context.Context, h *History, conn *clientv3.Client) {
	defer w.finish()
	h.mu.Lock()
	h.watches = append(h.watches, w)
	h.totals.watches++
	h.mu.Unlock()
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(w.startRevision), clientv3.WithCreatedNotify(), clientv3.WithProgressNotify()}
	if w.prev {
		options = append(options, clientv3.WithPrevKV())
	}
	for r := range conn.Watch(ctx, w.prefix, options...) {
		w.add(r)
		if n := len(r.Events); n > 0 {
			h.observe(r.Events[n-1].Kv.ModRevision)
		}
	}
}

// finish records that no more events are expected.
func (w *Watcher) finish() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended = true
}

func (w *Watcher) add(r clientv3.WatchResponse) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case r.Err() != nil:
		w.err = r.Err()
	case r.Created:
		if w.startRevision == 0 {
			w.startRevision = r.Header.Revision + 1
		}
	case r.IsProgressNotify():
		w.progress = append(w.progress, progressNotification{r.Header.Revision, len(w.events)})
	}
	for _, e := range r.Events {
		w.events = append(w.events, newChange(e))
	}
	if len(r.Events) > 0 {
		w.responseEnds = append(w.responseEnds, len(w.events))
	}
}

// received reports whether the watcher has received the events of a revision,
// or has finished.
func (w *Watcher) received(revision int64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := len(w.events)
	return w.ended || n > 0 && w.events[n-1].kv.ModRevision >= revision
}

// Received returns the number of events that the watcher has received. It is
// open when the member has confirmed that it watches.
func (w *Watcher) Received() (events int, open bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.events), w.startRevision > 0
}
