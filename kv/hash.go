// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"
	"encoding/binary"
	"errors"
	"sort"
	"time"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// Hash is the result of HashKV.
type Hash struct {
	Hash            uint32
	Revision        int64 // the current revision of the store
	CompactRevision int64 // -1 before the first compaction
	HashRevision    int64 // the hash covers the history up to it
}

// maxHashAttempts aborts a hash of the current revision that takes longer than the time
// between two compactions. Nothing else would, not even the caller's deadline.
const maxHashAttempts = 8

// HashKV computes etcd's checksum of the history up to rev. Zero means the
// current revision, a negative rev an empty history. The checksum is the same
// on every member with the same history, and in etcd
// (server/storage/mvcc/hash.go). At the revision of the last compaction it is the
// one from before the compaction. HashKV fails with ErrCompacted or ErrFuture. It
// does not block writers. It is a background read: see ErrUnreadable.
func (s *Store) HashKV(rev int64) (Hash, error) {
	start := time.Now()
	defer func() { s.metrics.hash.Observe(time.Since(start).Seconds()) }()
	for attempt := 1; ; attempt++ {
		before := s.Compacted()
		h, err := s.hashHistory(rev)
		// A compaction that reaches rev meanwhile changes which hash is asked for.
		overtaken := rev == 0 && errors.Is(err, ErrCompacted) || rev > 0 && err == nil && h.CompactRevision == rev
		if !overtaken || before == s.Compacted() || attempt == maxHashAttempts {
			return h, err
		}
	}
}

func (s *Store) hashHistory(rev int64) (Hash, error) {
	if rev == 0 {
		if err := s.awaitCompactRevision(); err != nil {
			return Hash{}, err
		}
	}
	if h, known, err := s.hashBeforeCompaction(rev); known || err != nil {
		return h, err
	}
	h := Hash{Revision: s.Revision(), CompactRevision: s.Compacted()}
	if rev == 0 {
		rev = h.Revision
	}
	h.HashRevision = rev
	var p HashProgress
	for !p.Done {
		var err error
		p, err = s.ContinueHash(rev, p)
		if err != nil {
			return h, err
		}
	}
	h.Hash, h.CompactRevision = p.Hash, p.Compacted
	return h, nil
}

// HashProgress is an unfinished hash of the history. The zero value is the
// beginning. It stays valid until the store is compacted.
type HashProgress struct {
	Next      int64 // the first revision that is not hashed yet
	Compacted int64 // the compact revision at the start
	Hash      uint32
	Done      bool // Hash covers all revisions asked for
}

// ContinueHash computes the next part of HashKV's checksum, a few MiB of
// history, for callers that want to pause in between. It starts again if the
// store was compacted since the last call, because the compact revision affects
// the checksum. It reads the history in the background: see ErrUnreadable.
func (s *Store) ContinueHash(rev int64, p HashProgress) (HashProgress, error) {
	changes, compacted := s.backgroundChanges(), s.Compacted()
	switch {
	case rev > 0 && rev < compacted:
		return p, ErrCompacted
	case rev > s.Revision():
		return p, ErrFuture
	case p.Next == 0 || p.Compacted != compacted:
		p = HashProgress{Compacted: compacted, Hash: newHistoryChecksum().CRC}
	}
	if p.Next > rev { // rev is negative
		p.Done = true
		return p, nil
	}
	live, err := changes.hasKeysAt(rev)
	if err != nil {
		return p, err
	}
	// etcd skips versions at or below the compact revision unless they are the
	// newest of their key at rev. If no key exists at rev, etcd hashes all that
	// its compaction has left: the newest versions at the compact revision.
	keep := rev
	if !live {
		keep = compacted
	}
	sum := codec.Checksum{CRC: p.Hash}
	p.Next, err = changes.hashChunk(&sum, p.Next, rev, compacted, keep)
	// A compaction in the meantime may have deleted versions of the chunk.
	if compacted != s.Compacted() && (err == nil || errors.Is(err, ErrCompacted)) {
		return HashProgress{}, nil
	}
	if err != nil {
		return p, err
	}
	p.Hash, p.Done = sum.CRC, p.Next > rev
	return p, nil
}

// hasKeysAt reports whether any key exists at a revision. The result means nothing if that
// revision is compacted by the time it returns.
func (src source) hasKeysAt(rev int64) (found bool, err error) {
	it, err := src.keysIter(everythingAndEmptyKey)
	if err != nil {
		return false, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	err = it.walkVersions(everythingAndEmptyKey, rev, nil, func(_ []byte, _ int64, exists bool) error {
		if exists {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return true, nil
	}
	return false, err
}

// hashChunk adds a chunk of the history up to rev, starting at revision from. Of
// the changes up to compacted it takes only those that are the newest of their
// key at revision keep, and no tombstones: older versions of etcd delete the one
// at compacted and newer ones keep it. It returns where the next chunk starts.
func (l changeLog) hashChunk(sum *codec.Checksum, from, rev, compacted, keep int64) (next int64, err error) {
	return l.scanHistory(everythingAndEmptyKey, from, rev, maxChunkBytes, func(changes []change) error {
		old := sort.Search(len(changes), func(i int) bool { return changes[i].main > compacted })
		kept, err := l.newestAt(changes[:old], keep)
		if err != nil {
			return err
		}
		return l.hashRecords(sum, append(kept, changes[old:]...))
	})
}

// hashRecords reads the records of changes, and adds them.
func (l changeLog) hashRecords(sum *codec.Checksum, changes []change) error {
	var buffer []byte
	for len(changes) > 0 {
		read, err := l.readRecordsUpTo(changes, maxChunkBytes)
		if err != nil {
			return err
		}
		for i, c := range read {
			record, err := expandIn(l.db, &buffer, c.record)
			if err != nil {
				return err
			}
			addChange(sum, c, record)
			read[i].record = nil // frees the memory
		}
		changes = changes[len(read):]
	}
	return nil
}

// addChange adds a change as etcd stores it.
func addChange(c *codec.Checksum, changed change, value Record) {
	if changed.deleted {
		value = NewRecord(changed.key, nil, 0, 0, 0, 0)
	}
	c.Add(etcdRevision(changed))
	c.Add(value)
}

var everything = Range{Key: []byte{0}, End: []byte{0}}

// everythingAndEmptyKey also covers the empty key, which clients cannot use.
// Its record marks a revision that a restore skipped to.
var everythingAndEmptyKey = Range{End: []byte{0}}

// newestAt returns the changes that are the newest of their key at revision main
// and are not deletions.
func (l changeLog) newestAt(changes []change, main int64) ([]change, error) {
	if len(changes) == 0 {
		return nil, nil
	}
	probes := make([]change, len(changes))
	for i, c := range changes {
		probes[i] = change{main: main + 1, key: c.key}
	}
	newest, err := l.previousVersions(probes)
	if err != nil {
		return nil, err
	}
	var kept []change
	for i, c := range changes {
		if newest[i].main == c.main && !c.deleted {
			kept = append(kept, c)
		}
	}
	return kept, nil
}

// etcdRevision returns the key under which etcd stores a change.
func etcdRevision(c change) []byte {
	k := binary.BigEndian.AppendUint64(make([]byte, 0, 8+1+8+1), uint64(c.main))
	k = append(k, '_')
	k = binary.BigEndian.AppendUint64(k, uint64(c.sub))
	if c.deleted {
		k = append(k, 't')
	}
	return k
}

// newHistoryChecksum returns the checksum with which etcd begins.
func newHistoryChecksum() codec.Checksum {
	var c codec.Checksum
	c.Add([]byte("key")) // the name of etcd's bucket
	return c
}
