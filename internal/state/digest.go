// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"sort"
	"sync"
)

// The digest is a running hash of the applied commands, by which members notice
// that one of them has applied another history. It is a CRC-32C over the length
// and the bytes of each command since the cluster's format rose to digestFormat,
// and zero until then.
//
//	tableMeta digest -> 4 bytes big endian
//
// It is committed with the commands' effects, so it survives restarts and travels
// in checkpoints.
const digestFormat = 4

var (
	metaDigest  = []byte("digest")
	digestTable = crc32.MakeTable(crc32.Castagnoli)
)

// keptDigests is the least number of entries for which DigestAt reaches back. It
// is above the 6,144 that may wait between a member's log and its machine.
const keptDigests = 8192

// DigestAt returns the digest after the entry at index, which raft must have
// applied. It returns false if that was too long ago, or before the last start or
// checkpoint. It may be called concurrently.
func (m *Machine) DigestAt(index uint64) (digest uint32, ok bool) { return m.digests.at(index) }

// recentDigests holds the digests after the newest entries.
type recentDigests struct {
	mu      sync.RWMutex
	entries []entryDigest // by rising index; never empty after loadDigest
}

type entryDigest struct {
	index  uint64
	digest uint32
}

func (r *recentDigests) at(index uint64) (uint32, bool) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	after := sort.Search(len(r.entries), func(i int) bool { return r.entries[i].index > index })
	if after == 0 {
		return 0, false
	}
	return r.entries[after-1].digest, true
}

func (r *recentDigests) add(index uint64, digest uint32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.entries) == 2*keptDigests {
		r.entries = slices.Delete(r.entries, 0, keptDigests)
	}
	r.entries = append(r.entries, entryDigest{index, digest})
}

func (r *recentDigests) reset(index uint64, digest uint32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.entries = []entryDigest{{index, digest}}
}

// loadDigest reads the digest from the store, at start and after a checkpoint.
func (m *Machine) loadDigest() error {
	value, err := m.store.Get(tableMeta, metaDigest)
	switch {
	case err != nil:
		return err
	case value == nil:
		m.digest = 0
	case len(value) == 4:
		m.digest = binary.BigEndian.Uint32(value)
	default:
		return fmt.Errorf("state: digest of %d bytes", len(value))
	}
	m.digests.reset(m.store.AppliedIndex(), m.digest)
	m.lastChange.Store(m.store.AppliedIndex())
	return nil
}

// digestCommand adds a command to the digest before it is applied.
func (a *applier) digestCommand(command []byte) {
	if a.format < digestFormat {
		return
	}
	a.machine.digest = addToDigest(a.machine.digest, command, &a.scratch)
}

func addToDigest(digest uint32, command []byte, scratch *[4]byte) uint32 {
	binary.BigEndian.PutUint32(scratch[:], uint32(len(command)))
	return crc32.Update(crc32.Update(digest, digestTable, scratch[:]), digestTable, command)
}

// DigestAfter returns the digest after more commands, in a cluster that has one.
func DigestAfter(digest uint32, commands [][]byte) uint32 {
	var scratch [4]byte
	for _, c := range commands {
		digest = addToDigest(digest, c, &scratch)
	}
	return digest
}

func (a *applier) storeDigest() {
	if digest := a.machine.digest; a.format >= digestFormat {
		a.batch.Set(tableMeta, metaDigest, binary.BigEndian.AppendUint32(nil, digest))
	}
}
