// SPDX-License-Identifier: Apache-2.0

package witness

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Watcher is a cache of the keys below a prefix. It reads them at its start and after a
// compaction, and otherwise resumes its watch at the next revision. It does not require a leader,
// so it also waits on a member that is yet to be recovered.
type Watcher struct {
	client *clientv3.Client
	prefix string

	mu       sync.Mutex
	keys     map[string]version // under mu
	revision int64              // under mu; that of keys
	broken   error              // under mu; the first broken rule
}

// version is the state of a key.
type version struct {
	value            string
	revision, number int64
}

func versionOf(kv *mvccpb.KeyValue) version {
	return version{string(kv.Value), kv.ModRevision, kv.Version}
}

// NewWatcher returns a watcher that has no keys until it runs.
func NewWatcher(client *clientv3.Client, prefix string) *Watcher {
	return &Watcher{client: client, prefix: prefix}
}

// Run keeps the cache current until ctx is canceled.
func (w *Watcher) Run(ctx context.Context) {
	pace := time.NewTicker(100 * time.Millisecond)
	defer pace.Stop()
	for mustRead := true; ctx.Err() == nil; <-pace.C {
		if mustRead {
			keys, revision, err := w.read(ctx)
			if err != nil {
				continue
			}
			w.replace(keys, revision)
		}
		mustRead = w.watch(ctx)
	}
}

// Check fails unless the cache has what a linearizable read returns. The cache may lag, so the
// caller stops writing, and repeats the call. It may be called while the watcher runs.
func (w *Watcher) Check(ctx context.Context) error {
	keys, revision, err := w.read(ctx)
	if err != nil {
		return err
	}
	return w.compare(keys, revision)
}

func (w *Watcher) read(ctx context.Context) (keys map[string]version, revision int64, _ error) {
	response, err := w.client.Get(ctx, w.prefix, clientv3.WithPrefix())
	if err != nil {
		return nil, 0, fmt.Errorf("read the watched keys: %w", err)
	}
	keys = map[string]version{}
	for _, kv := range response.Kvs {
		keys[string(kv.Key)] = versionOf(kv)
	}
	return keys, response.Header.Revision, nil
}

// watch applies events until the watch is closed.
func (w *Watcher) watch(ctx context.Context) (compacted bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	next := w.revision + 1 // only this goroutine writes it
	for response := range w.client.Watch(ctx, w.prefix, clientv3.WithPrefix(), clientv3.WithRev(next)) {
		if response.CompactRevision != 0 {
			return true
		}
		w.apply(response.Events)
	}
	return false
}

func (w *Watcher) replace(keys map[string]version, revision int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if revision < w.revision {
		w.failLocked(fmt.Errorf("%w: a read has revision %d, after %d", ErrRepeated, revision, w.revision))
	}
	w.keys, w.revision = keys, revision
}

// apply takes the events of one response, which has only whole revisions.
func (w *Watcher) apply(events []*clientv3.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.revision
	for _, e := range events {
		key, next := string(e.Kv.Key), versionOf(e.Kv)
		last, known := w.keys[key]
		deleted := e.Type == mvccpb.DELETE
		if next.revision <= before {
			w.failLocked(fmt.Errorf("%w: an event has revision %d, after %d", ErrRepeated, next.revision, before))
		}
		if deleted && !known || !deleted && next.number != last.number+1 {
			w.failLocked(fmt.Errorf("%w: %s of %s as %+v follows %+v", ErrMissed, e.Type, key, next, last))
		}
		w.keys[key], w.revision = next, next.revision
		if deleted {
			delete(w.keys, key)
		}
	}
}

func (w *Watcher) compare(keys map[string]version, revision int64) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.broken != nil || maps.Equal(keys, w.keys) {
		return w.broken
	}
	return fmt.Errorf("the watcher has %v at revision %d, and the cluster %v at %d", w.keys, w.revision, keys, revision)
}

func (w *Watcher) failLocked(err error) {
	if w.broken == nil {
		w.broken = err
	}
}
