// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// At the revision of a compaction, etcd's HashKV returns the hash from before the
// compaction, which covers the versions that it deletes. etcd computes it during
// the compaction from the whole store.
//
// With R the compact revision and P the one before, the hash covers:
//
//	A  versions up to P that are the newest of their key at R
//	B  all versions after P, up to R
//
// The compaction at R deletes nothing of A. So the compactor hashes only B, which
// it walks through anyway, and HashKV hashes A when somebody asks.

// compactionHash is the checksum of part B above. It is stored under metaHash.
type compactionHash struct {
	compacted, previous int64 // the compact revisions R and P above
	sum                 codec.Checksum
}

// unknownRevision stands for a previous compact revision that was not recorded: an older version of
// cleat made the compaction, or the compaction came with loaded data.
const unknownRevision = math.MinInt64

// hashBeforeDeleting stores the checksum that HashKV needs after the compaction.
// It must run before the compaction deletes anything; removed is the revision up
// to which old versions are deleted.
func (c *compactor) hashBeforeDeleting(next *compaction, removed int64) error {
	if next.rev == c.store.Compacted() && next.previous != unknownRevision && removed <= max(next.previous, 0) {
		err := c.hash(next)
		// A compaction has no hash if an older version of the program has deleted something.
		if err != nil && !errors.Is(err, ErrCompacted) {
			return err
		}
	}
	next.markHashed()
	return nil
}

func (c *compaction) markHashed() {
	select {
	case <-c.hashed: // by a compactor that was stopped; a restore may have replaced its checksum
	default:
		close(c.hashed)
	}
}

func (c *compactor) hash(next *compaction) error {
	s := c.store
	if stored, err := s.compactionHash(); err != nil || stored.compacted == next.rev {
		return err // hashed before the compactor was stopped
	}
	h := compactionHash{compacted: next.rev, previous: next.previous}
	for from := h.previous + 1; from <= next.rev; {
		select {
		case <-c.quit:
			return errCompactorStopped
		default:
		}
		var err error
		from, err = s.backgroundChanges().hashEntries(&h.sum, from, next.rev)
		if err != nil {
			return err
		}
	}
	return s.db.Set(metaKey(metaHash), h.encode(), pebble.NoSync)
}

// hashEntries adds a chunk of the changes from a revision up to rev, and returns where the
// next chunk starts. It reads no records if the history has their checksums.
func (l changeLog) hashEntries(sum *codec.Checksum, from, rev int64) (next int64, err error) {
	return l.scanHistory(everythingAndEmptyKey, from, rev, maxChunkBytes, func(changes []change) error {
		summed := !slices.ContainsFunc(changes, func(c change) bool { return !c.deleted && c.sum.Length == 0 })
		var buffer []byte
		for len(changes) > 0 {
			part := changes
			if !summed {
				part, err = l.readRecordsUpTo(changes, maxChunkBytes)
				if err != nil {
					return err
				}
			}
			for i, c := range part {
				buffer = appendEtcdEntry(buffer[:0], c.revision, c.key, c.deleted)
				sum.Add(buffer)
				if summed {
					*sum = sum.FollowedBy(c.sum)
				}
				c.record.AddTo(sum)
				part[i].record = nil // frees the memory
			}
			changes = changes[len(part):]
		}
		return nil
	})
}

// hashBeforeCompaction returns the hash that the history up to rev had before the compaction
// at rev, from a view that no later one has affected. It waits until the compactor has begun
// with it. known is false if its checksum is missing.
func (s *Store) hashBeforeCompaction(v *View, rev int64) (_ Hash, known bool, err error) {
	var h compactionHash
	for newest := (*compaction)(nil); newest != s.newestCompaction.Load(); { // a restore replaces it
		newest = s.newestCompaction.Load()
		if newest.rev == rev {
			select {
			case <-newest.hashed:
			case <-s.db.Failed():
				return Hash{}, false, s.db.Err()
			}
		}
		h, err = s.compactionHash()
		if err != nil {
			return Hash{}, false, err
		}
	}
	if rev != s.Compacted() {
		return Hash{}, false, ErrCompacted
	}
	if h.compacted != rev {
		return Hash{}, false, nil
	}
	sum, err := v.source().hash(hashedVersions{upTo: h.previous, compacted: h.previous, newestAt: rev}, hashWindow)
	if err != nil {
		return Hash{}, false, err
	}
	return Hash{
		Hash:            sum.FollowedBy(h.sum).CRC,
		Revision:        s.Revision(),
		CompactRevision: h.previous,
		HashRevision:    rev,
	}, true, nil
}

// compactionHash returns the stored checksum. Without one, its compacted is
// unknownRevision.
func (s *Store) compactionHash() (compactionHash, error) {
	value, err := s.db.ReadInBackground(metaKey(metaHash))
	if err != nil || value == nil {
		return compactionHash{compacted: unknownRevision}, err
	}
	h, err := decodeCompactionHash(value)
	if err != nil {
		return h, s.db.BackgroundReadFailed(err)
	}
	return h, nil
}

func (h compactionHash) encode() []byte {
	b := []byte{format}
	for _, n := range []int64{h.compacted, h.previous, int64(h.sum.CRC), h.sum.Length} {
		b = binary.BigEndian.AppendUint64(b, uint64(n))
	}
	return b
}

func decodeCompactionHash(b []byte) (compactionHash, error) {
	if len(b) != 1+4*8 || b[0] != format {
		return compactionHash{}, fmt.Errorf("%w: hash of a compaction %x", codec.ErrCorrupt, b)
	}
	n := func(i int) int64 { return int64(binary.BigEndian.Uint64(b[1+8*i:])) }
	return compactionHash{compacted: n(0), previous: n(1), sum: codec.Checksum{CRC: uint32(n(2)), Length: n(3)}}, nil
}
