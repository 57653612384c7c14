// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"slices"
	"sync"

	"github.com/cleatd/cleat/kv/internal/codec"
)

const (
	// prefetchers is the number of goroutines. It does not depend on the number of cores, because a
	// look-up may wait for the disk.
	prefetchers = 8
	// keysPerPrefetcher is the least number of look-ups that is worth a goroutine and an iterator.
	keysPerPrefetcher = 8
	// minPrefetch is the least number of look-ups that two goroutines share.
	minPrefetch = 2 * keysPerPrefetcher

	// Prefetch skips keys above maxPrefetchKey, and records from before FormatHeads above
	// maxPrefetchRecord; the batch reads those one at a time. This limits the memory: a head contains
	// its key, and an iterator holds the blocks that it has read last.
	maxPrefetchKey    = 512
	maxPrefetchRecord = 64 << 10
)

// prefetched has the newest committed records of some keys, perhaps without their values.
// A nil record means that the key does not exist.
type prefetched map[string]codec.Stored

// Prefetch looks up keys on several goroutines, so that [Txn.Put] and [Txn.LatestHead] need
// not read them one by one. It changes no result. Its reads are background reads (see
// ErrUnreadable): after an error the batch reads the key itself, if it needs it.
//
// Only the goroutine that writes batches may call it. The results take up to about
// 1 KiB for each key, and serve all batches until the next call. The caller releases them with
// Prefetch(nil) before the store is restored or loaded.
func (s *Store) Prefetch(keys [][]byte) {
	b := s.batchReader
	b.prefetched = nil
	if len(keys) < minPrefetch {
		return
	}
	b.prefetched = make(prefetched, len(keys))
	var uncached [][]byte
	for _, key := range keys {
		if _, pending := b.pending[string(key)]; pending || len(key) > maxPrefetchKey {
			continue
		}
		if head, _ := s.recordCache.Find(key, true); head == nil {
			uncached = append(uncached, key)
		} else if len(head) <= maxPrefetchKey {
			b.prefetched[string(key)] = head
		}
	}
	for _, l := range s.lookUpAll(uncached) {
		if l.done {
			b.prefetched[string(l.key)] = l.head
		}
	}
}

// A lookup belongs to one goroutine until lookUpAll returns.
type lookup struct {
	key  []byte
	head codec.Stored
	done bool
}

// lookUpAll gives each goroutine keys that follow one another, because those share blocks.
func (s *Store) lookUpAll(keys [][]byte) []lookup {
	slices.SortFunc(keys, bytes.Compare)
	keys = slices.CompactFunc(keys, bytes.Equal)
	if len(keys) < minPrefetch {
		return nil
	}
	all := make([]lookup, len(keys))
	for i, key := range keys {
		all[i].key = key
	}
	var running sync.WaitGroup
	n := min(prefetchers, len(all)/keysPerPrefetcher)
	for i := range n {
		running.Go(func() {
			_ = s.lookUp(all[i*len(all)/n : (i+1)*len(all)/n]) // the batch reads what is not done
		})
	}
	running.Wait()
	return all
}

func (s *Store) lookUp(all []lookup) error {
	src := s.backgroundSource()
	src.direct = true
	it, err := src.latestIter()
	if err != nil {
		return err
	}
	defer it.Close()
	var seek []byte
	for i := range all {
		l := &all[i]
		s.batchSteps.Add(1)
		seek = appendPrefix(seek[:0], l.key)
		_, exists, err := it.seekKey(seek)
		if err != nil {
			return err
		}
		if exists {
			if value := it.LazyValue(); value.Len() > maxPrefetchRecord {
				continue
			}
			h, err := it.head()
			if err != nil {
				return err
			}
			l.head = h.record.CloneWithoutValue()
		}
		l.done = true
	}
	return nil
}

// forget removes the keys that a commit has changed.
func (p prefetched) forget(changed map[string]codec.Versions) {
	if len(p) == 0 {
		return
	}
	for key := range changed {
		delete(p, key)
	}
}
