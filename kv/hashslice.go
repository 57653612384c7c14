// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"
	"encoding/binary"
	"errors"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// Slice is a part of the store that members hash to compare their data. A pass
// over the store begins with the zero Cursor and ends at StageDone. Each slice of
// a pass may have newer revisions than the one before, so the pass continues
// across compactions.
//
// A slice covers only what a compaction at Compacted keeps, up to Revision. So its
// hash does not depend on later writes, or on how far the compactor has come.
//
// The hashed fields and their costs are part of the protocol between members.
type Slice struct {
	From      Cursor
	Compacted int64 // at least the compact revision of the store
	Revision  int64 // at most the revision of the store

	// Horizon is the revision at the start of the pass. For a later version only the key and the
	// revision are hashed, and the record only in one of every sampledRevisions revisions. That is far
	// cheaper than writing the version, so writers that append keys cannot keep the pass from ending.
	// The sample covers keys that are rewritten during every pass.
	Horizon int64

	// Cost is the work budget, at which the slice ends. Each entry costs 1, and a record that is read
	// costs recordCost more. Each bytesPerCost bytes add 1.
	Cost int64
}

const (
	recordCost   = 8
	bytesPerCost = 128

	sampledRevisions = 8
)

// Cursor is the position of an entry in a pass.
type Cursor struct {
	Stage Stage
	Key   string // in StageKeys
	Main  int64
	Sub   uint32 // in StageHistory
}

// Stage is a part of a pass.
type Stage uint8

// The stages, in their order. The history comes first, because compactions remove
// it.
const (
	StageHistory Stage = iota // the changes after Compacted up to Horizon, in order
	StageKeys                 // the versions, by key and newest first
	StageDone
)

// HashSlice returns the checksum of a slice, and where the next slice begins. Both
// are the same on every member with the same data. It fails with ErrCompacted or
// ErrFuture if the store does not have the slice's revisions. It reads one view of
// the store and does not block writers. It is a background read: see ErrUnreadable.
func (s *Store) HashSlice(slice Slice) (hash uint32, next Cursor, err error) {
	v, err := s.BackgroundView()
	if err != nil {
		return 0, next, err
	}
	defer func() { err = errors.Join(err, v.Close()) }()
	switch {
	case v.compacted > slice.Compacted:
		return 0, next, ErrCompacted
	case v.revision < max(slice.Revision, slice.Compacted, slice.Horizon):
		return 0, next, ErrFuture
	}
	h := sliceHasher{Slice: slice}
	space, walk := byte(spaceHistory), h.walkHistory
	if slice.From.Stage != StageHistory {
		space, walk = spaceKeys, h.walkKeys
	}
	it, err := v.source().spaceIter(space)
	if err != nil {
		return 0, next, err
	}
	next, err = walk(it)
	if err = cmp.Or(err, it.Close()); err != nil {
		return 0, next, err
	}
	// Members that differ in the next entry would otherwise agree, and one of them
	// would skip that entry.
	h.add([]byte(next.Key), next.Main, int64(next.Sub), int64(next.Stage))
	return h.sum.CRC, next, nil
}

type sliceHasher struct {
	Slice
	sum    codec.Checksum
	spent  int64  // the part of Cost that is used up
	header []byte // buffer for add
	record []byte // buffer for addVersion
}

// full is false before the first entry, so that every slice advances.
func (h *sliceHasher) full() bool { return h.spent > 0 && h.spent >= h.Cost }

func (h *sliceHasher) add(data []byte, numbers ...int64) {
	h.header = binary.AppendUvarint(h.header[:0], uint64(len(data)))
	for _, n := range numbers {
		h.header = binary.AppendVarint(h.header, n)
	}
	h.sum.Add(h.header)
	h.sum.Add(data)
	h.spent += int64(len(data) / bytesPerCost)
}

func (h *sliceHasher) walkHistory(it diskIter) (next Cursor, err error) {
	from := revision{h.From.Main, h.From.Sub}
	if from.main <= h.Compacted {
		from = revision{main: h.Compacted + 1}
	}
	for ok := it.SeekGE(historyKey(from)); ok; ok = it.Next() {
		at, err := decodeHistoryKey(it.Key())
		if err != nil {
			return next, it.db.ReadFailed(err)
		}
		if at.main > h.Horizon {
			break
		}
		if h.full() {
			return Cursor{Stage: StageHistory, Main: at.main, Sub: at.sub}, nil
		}
		c, err := it.change()
		if err != nil {
			return next, err
		}
		h.add(c.key, int64(encodeVersion(at.main, c.deleted)), int64(at.sub))
		h.spent++
	}
	return Cursor{Stage: StageKeys}, it.err()
}

func (h *sliceHasher) walkKeys(it diskIter) (next Cursor, err error) {
	seek := appendPrefix(nil, []byte(h.From.Key))
	if h.From.Main > 0 {
		// If a compaction has passed the cursor, it keeps the newest version at
		// Compacted, which may lie before the cursor.
		seek = appendVersionedKey(nil, []byte(h.From.Key), seekVersion(max(h.From.Main, h.Compacted)))
	}
	for ok := it.SeekGE(seek); ok; {
		key, main, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return next, it.db.ReadFailed(err)
		}
		if main <= h.Revision && (main > h.Compacted || !deleted) {
			if h.full() {
				return Cursor{Stage: StageKeys, Key: string(key), Main: main}, nil
			}
			if err := h.addVersion(it, key, main, deleted); err != nil {
				return next, err
			}
		}
		if main > h.Compacted {
			ok = it.Next()
		} else {
			ok = it.NextPrefix() // the older versions are compacted
		}
	}
	return Cursor{Stage: StageDone}, it.err()
}

func (h *sliceHasher) addVersion(it diskIter, key []byte, main int64, deleted bool) error {
	h.add(key, int64(encodeVersion(main, deleted)))
	h.spent++
	if deleted || main > h.Horizon && (main-h.Horizon)%sampledRevisions != 0 {
		return nil
	}
	sub, record, err := it.intactRecord()
	if err != nil {
		return err
	}
	h.record, err = codec.Stored(record).AppendTo(h.record[:0])
	if err != nil {
		return it.db.ReadFailed(err)
	}
	h.add(h.record, int64(sub))
	h.spent += recordCost
	return nil
}
