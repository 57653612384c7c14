// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"hash/maphash"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// memtableIndex tells which keys Pebble's memtables may contain. Most keys that
// are put are new, and for them a look-up can skip the memtables, whose skip
// lists are slow, and read only the files, which have Bloom filters.
//
// The index consists of parts, each a Bloom filter. A part is dropped when all
// its keys have been flushed.
type memtableIndex struct {
	seed  maphash.Seed
	parts []memtableIndexPart // oldest first
}

type memtableIndexPart struct {
	bits []uint64
	keys int
	last uint64 // index of the newest commit with keys in this part
}

const (
	// A part of partKeys keys, with partBits bits and partHashes hashes for
	// each, has a false-positive rate of 1 in 400.
	partKeys   = 1 << 17
	partBits   = 16
	partHashes = 4
)

func newMemtableIndex() *memtableIndex { return &memtableIndex{seed: maphash.MakeSeed()} }

// add adds the keys of a batch whose newest log entry is index.
func (m *memtableIndex) add(pending map[string]pendingVersions, index uint64) {
	for key := range pending {
		n := len(m.parts)
		if n == 0 || m.parts[n-1].keys == partKeys {
			m.parts = append(m.parts, memtableIndexPart{bits: make([]uint64, partKeys*partBits/64)})
			n++
		}
		p := &m.parts[n-1]
		p.keys, p.last = p.keys+1, index
		at, step := bloomPositions(maphash.String(m.seed, key))
		for range partHashes {
			p.bits[at/64] |= 1 << (at % 64)
			at = (at + step) % (partKeys * partBits)
		}
	}
}

// mayContain reports whether a memtable may contain the key.
func (m *memtableIndex) mayContain(key []byte) bool {
	first, step := bloomPositions(maphash.Bytes(m.seed, key))
next:
	for _, p := range m.parts {
		at := first
		for range partHashes {
			if p.bits[at/64]&(1<<(at%64)) == 0 {
				continue next
			}
			at = (at + step) % (partKeys * partBits)
		}
		return true
	}
	return false
}

// bloomPositions returns the first bit position of a hash and the distance to
// the next.
func bloomPositions(hash uint64) (at, step uint64) { return hash % (partKeys * partBits), hash>>32 | 1 }

// dropFlushed drops the parts whose keys are all flushed; index is the newest
// flushed log entry.
func (m *memtableIndex) dropFlushed(index uint64) {
	for len(m.parts) > 0 && m.parts[0].last <= index {
		m.parts = slices.Delete(m.parts, 0, 1) // a reslice would keep its bits reachable
	}
}

// releaseFlushed closes the iterators and drops the flushed parts of the memtable
// index. It runs after every flush, so the index shrinks even if no look-up needs it.
func (b *batchReader) releaseFlushed() {
	index := b.store.flushedIndexOrZero() // first, so that the next flushedIter sees at least this
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closeItersLocked()
	b.memtable.dropFlushed(index)
}

// flushedIndexOrZero is flushedIndex for a caller that Close waits for. It does not wait
// for an installation, which never returns on a failing disk.
func (s *Store) flushedIndexOrZero() uint64 {
	if !s.installing.TryRLock() {
		return 0
	}
	it, err := s.db.NewIter(&pebble.IterOptions{OnlyReadGuaranteedDurable: true})
	s.installing.RUnlock()
	if err != nil {
		return 0
	}
	index, _ := s.indexAt(it) // after an error the store has failed, and has reported it
	_ = it.Close()
	return index
}
