// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// Hash is the result of HashKV.
type Hash struct {
	Hash            uint32
	Revision        int64 // the current revision of the store
	CompactRevision int64 // -1 before the first compaction
	HashRevision    int64 // the hash covers the history up to it
}

// HashKV computes etcd's checksum of the history up to rev. Zero means the
// current revision, a negative rev an empty history. The checksum is the same
// on every member with the same history, and in etcd
// (server/storage/mvcc/hash.go). At the revision of the last compaction it is the
// one from before the compaction. HashKV fails with ErrCompacted or ErrFuture. It
// reads every record that it covers, from one view of the store, and does not block
// writers. It is a background read: see ErrUnreadable.
func (s *Store) HashKV(rev int64) (Hash, error) {
	start := time.Now()
	defer func() { s.metrics.hash.Observe(time.Since(start).Seconds()) }()
	for {
		if rev == 0 {
			if err := s.awaitCompactRevision(); err != nil {
				return Hash{}, err
			}
		}
		h, err := s.hashView(rev)
		if rev == 0 && errors.Is(err, ErrCompacted) {
			continue // newer revisions were committed and compacted before the view was taken
		}
		return h, err
	}
}

func (s *Store) hashView(rev int64) (h Hash, err error) {
	// In this order, the view has every version between the two revisions: the first is
	// published after its data, and the second before the compactor deletes anything.
	h.Revision = s.Revision()
	v, err := s.BackgroundView()
	if err != nil {
		return h, err
	}
	defer func() { err = cmp.Or(err, v.Close()) }()
	h.CompactRevision, h.HashRevision = s.Compacted(), cmp.Or(rev, h.Revision)
	switch {
	case rev >= 0 && h.HashRevision < h.CompactRevision:
		return h, ErrCompacted
	case rev > h.Revision:
		return h, ErrFuture
	case rev > 0 && rev == h.CompactRevision:
		if before, known, err := s.hashBeforeCompaction(v, rev); known || err != nil {
			return before, err
		}
	}
	versions := hashedVersions{upTo: h.HashRevision, compacted: h.CompactRevision, newestAt: h.HashRevision}
	if rev >= 0 {
		live, err := v.source().hasKeysAt(h.HashRevision)
		if err != nil {
			return h, err
		}
		if !live { // etcd then hashes all that its compaction has left
			versions.newestAt = h.CompactRevision
		}
	}
	sum, err := v.source().hash(versions, hashWindow)
	h.Hash = sum.CRC
	return h, err
}

// hasKeysAt reports whether any key exists at a revision.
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

// hashedVersions selects the versions with revisions up to upTo. A version at or below the compact
// revision is selected only if it is the newest of its key at newestAt, and is not a tombstone:
// older versions of etcd delete a tombstone at the compact revision, and newer ones keep it.
type hashedVersions struct{ upTo, compacted, newestAt int64 }

// hashWindow is the number of versions that one pass over the keys hashes. Each takes 16 bytes.
const hashWindow = 1 << 20

// hash returns etcd's checksum of some versions. That covers them in the order of their revisions,
// and reading them in that order would take a seek for each. So hash reads them in key order,
// and then sorts and combines their checksums, for one window of the history at a time.
func (src source) hash(versions hashedVersions, windowSize int) (codec.Checksum, error) {
	sum := newHistoryChecksum()
	var sums []versionChecksum
	for from := (revision{}); from.main <= versions.upTo; {
		w, err := src.historyWindow(from, versions.upTo, windowSize)
		if err != nil || w.size == 0 {
			return sum, err
		}
		sums, err = src.appendChecksums(slices.Grow(sums[:0], w.size), versions, w)
		if err != nil {
			return sum, err
		}
		slices.SortFunc(sums, func(a, b versionChecksum) int { return cmp.Compare(a.position, b.position) })
		for _, s := range sums {
			sum = sum.FollowedBy(codec.Checksum{CRC: s.crc, Length: int64(s.length)})
		}
		from = w.end
	}
	return sum, nil
}

// versionChecksum is the checksum of one version as etcd stores it.
type versionChecksum struct {
	position    uint64 // see window.position
	crc, length uint32
}

// window is a part of the history. It spans less than 1<<32 revisions.
type window struct {
	first, end revision // end is exclusive
	size       int      // the number of its changes
}

func (w window) contains(r revision) bool { return r.compare(w.first) >= 0 && r.compare(w.end) < 0 }

// position returns a number that orders the window's changes.
func (w window) position(r revision) uint64 { return uint64(r.main-w.first.main)<<32 | uint64(r.sub) }

// historyWindow returns the window of at most size changes, from one on and up to a revision.
func (src source) historyWindow(from revision, upTo int64, size int) (w window, err error) {
	w.end = revision{main: upTo + 1}
	it, err := src.newIter(&pebble.IterOptions{LowerBound: historyKey(from), UpperBound: historyKey(w.end)})
	if err != nil {
		return w, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	for ok := it.First(); ok; ok = it.Next() {
		at, err := decodeHistoryKey(it.Key())
		if err != nil {
			return w, it.db.ReadFailed(err)
		}
		if w.size == 0 {
			w.first = at
		}
		if w.size == size || at.main-w.first.main > math.MaxUint32 {
			w.end = at
			break
		}
		w.size++
	}
	return w, it.err()
}

// appendChecksums appends the checksums of those versions that are in a window, in key order.
func (src source) appendChecksums(sums []versionChecksum, v hashedVersions, w window) (_ []versionChecksum, err error) {
	it, err := src.spaceIter(spaceKeys)
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	var current, buffer []byte
	passed := false // the newest version of the current key at v.newestAt
	for ok := it.First(); ok; ok = it.Next() {
		key, main, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return nil, it.db.ReadFailed(err)
		}
		if !bytes.Equal(key, current) {
			current, passed = append(current[:0], key...), false
		}
		newest := main <= v.newestAt && !passed
		passed = passed || newest
		if main < w.first.main || main > min(w.end.main, v.upTo) || main <= v.compacted && (deleted || !newest) {
			continue
		}
		sub, record, err := it.intactRecord()
		if err != nil {
			return nil, err
		}
		if at := (revision{main, sub}); w.contains(at) {
			var sum codec.Checksum
			buffer = appendEtcdEntry(buffer[:0], at, key, deleted)
			sum.Add(buffer)
			codec.Stored(record).AddTo(&sum)
			sums = append(sums, versionChecksum{w.position(at), sum.CRC, uint32(sum.Length)})
		}
	}
	return sums, it.err()
}

var everything = Range{Key: []byte{0}, End: []byte{0}}

// everythingAndEmptyKey also covers the empty key, which clients cannot use.
// Its record marks a revision that a restore skipped to.
var everythingAndEmptyKey = Range{End: []byte{0}}

// appendEtcdEntry appends what etcd stores for a change, except for the record of a put: its
// revision, and for a deletion a record with only the key.
func appendEtcdEntry(dst []byte, at revision, key []byte, deleted bool) []byte {
	dst = append(binary.BigEndian.AppendUint64(dst, uint64(at.main)), '_')
	dst = binary.BigEndian.AppendUint64(dst, uint64(at.sub))
	if deleted {
		dst = codec.AppendKey(append(dst, 't'), key)
	}
	return dst
}

// newHistoryChecksum returns the checksum with which etcd begins.
func newHistoryChecksum() codec.Checksum {
	var c codec.Checksum
	c.Add([]byte("key")) // the name of etcd's bucket
	return c
}
