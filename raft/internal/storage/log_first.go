// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"sync"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"
)

// firstIndex is a copy of a log store's first index, for callers that must not wait:
// bolt blocks every reader while it fsyncs a commit, however long the disk takes.
type firstIndex struct {
	mu    sync.Mutex    // orders the updates, because a truncation runs beside the writes
	index atomic.Uint64 // 0: the log is empty
}

// reload is called at start and after a deletion.
func (f *firstIndex) reload(store hraft.LogStore) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.reloadLocked(store)
}

// afterWrite records the first entry of a log that was empty.
func (f *firstIndex) afterWrite(store hraft.LogStore) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.index.Load() == 0 {
		f.reloadLocked(store)
	}
}

func (f *firstIndex) reloadLocked(store hraft.LogStore) {
	if index, err := store.FirstIndex(); err == nil { // it fails once the log is closed
		f.index.Store(index)
	}
}
