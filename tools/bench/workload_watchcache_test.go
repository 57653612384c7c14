// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"testing"
	"testing/synctest"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// slowWatcher advances a cache by one revision for each progress request.
type slowWatcher struct {
	clientv3.Watcher
	cache *watchCache
}

func (w slowWatcher) RequestProgress(context.Context) error {
	w.cache.advance(w.cache.revision.Load() + 1)
	return nil
}

func TestWatchCache_RequestsProgressOnlyWhileBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for revision, want := range map[int64]int64{9: 0, 10: 0, 13: 3} {
			c := newWatchCache(new(clientv3.Client), "pods", 10)
			c.client.Watcher = slowWatcher{cache: c}
			err := c.waitFor(t.Context(), revision)
			if got := c.revision.Load() - 10; err != nil || got != want {
				t.Errorf("from 10 to %d: %d requests (%v), want %d", revision, got, err, want)
			}
		}
	})
}
