// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// format is the first byte of every value on disk, except for heads (see formatHead).
const format = 1

// [Batch.Upgrade] raises a store to these formats; a new store has the format 1. They have the
// numbers of the cluster's data formats, which operators know, because an older version shows the
// number when it refuses the store.
const (
	FormatCompressed = 7  // values may be compressed, and the history has checksums
	FormatHeads      = 12 // the head of a large record is stored apart from it

	newestFormat = FormatHeads
)

// The first byte of every key on disk.
const (
	spaceKeys    = 'k'
	spaceLarge   = 'l'
	spaceHistory = 'r'
	spaceTables  = 't'
	spaceMeta    = 'm'
)

// revision identifies a change: main counts transactions, sub the changes
// within one.
type revision struct {
	main int64
	sub  uint32
}

func (r revision) compare(other revision) int {
	return cmp.Or(cmp.Compare(r.main, other.main), cmp.Compare(r.sub, other.sub))
}

// encodeVersion returns the version under which a key's record is stored.
func encodeVersion(main int64, deleted bool) uint64 {
	v := uint64(main) << 1
	if deleted {
		v |= 1
	}
	return v
}

// seekVersion is the version at which a search for the newest record at or
// below main starts.
func seekVersion(main int64) uint64 { return uint64(main)<<1 | 1 }

// appendPrefix appends the part of a record's key that all its versions share.
func appendPrefix(dst, key []byte) []byte {
	dst = append(dst, spaceKeys)
	dst = append(dst, key...)
	return append(dst, 0)
}

// versionedKeyOverhead is the number of bytes that appendVersionedKey adds to a
// key.
const versionedKeyOverhead = 2 + 9

func appendVersionedKey(dst, key []byte, version uint64) []byte {
	return cockroachkvs.AppendTimestamp(appendPrefix(dst, key), version, 0)
}

// decodeVersionedKey reverses appendVersionedKey. The key shares k's memory.
func decodeVersionedKey(k []byte) (key []byte, main int64, deleted bool, err error) {
	const suffix = 9
	if len(k) < 2+suffix || k[0] != spaceKeys || k[len(k)-1] != suffix || k[len(k)-suffix-1] != 0 {
		return nil, 0, false, fmt.Errorf("%w: key %x", codec.ErrCorrupt, k)
	}
	version := binary.BigEndian.Uint64(k[len(k)-suffix:])
	return k[1 : len(k)-suffix-1], int64(version >> 1), version&1 != 0, nil
}

// appendVersionedValue appends the value of a versioned key; a tombstone has no record.
func appendVersionedValue(dst []byte, sub uint32, r codec.Stored) []byte {
	return append(binary.AppendUvarint(append(dst, format), uint64(sub)), r...)
}

func versionedValueSize(sub uint32, r codec.Stored) int {
	return 1 + protowire.SizeVarint(uint64(sub)) + len(r)
}

func decodeVersionedValue(v []byte) (sub uint32, r codec.Stored, err error) {
	if len(v) < 2 || v[0] != format {
		return 0, nil, fmt.Errorf("%w: value of %d bytes", codec.ErrCorrupt, len(v))
	}
	n, size := binary.Uvarint(v[1:])
	if size <= 0 || n > 1<<32-1 {
		return 0, nil, fmt.Errorf("%w: sub-revision", codec.ErrCorrupt)
	}
	r, err = codec.ParseStored(v[1+size:])
	return uint32(n), r, err
}

const historyKeySize = 14

func historyKey(r revision) []byte { return appendHistoryKey(make([]byte, 0, historyKeySize), r) }

func appendHistoryKey(k []byte, r revision) []byte {
	k = append(k, spaceHistory)
	k = binary.BigEndian.AppendUint64(k, uint64(r.main))
	k = binary.BigEndian.AppendUint32(k, r.sub)
	return append(k, 0)
}

func decodeHistoryKey(k []byte) (revision, error) {
	if len(k) != historyKeySize || k[0] != spaceHistory {
		return revision{}, fmt.Errorf("%w: history key %x", codec.ErrCorrupt, k)
	}
	return revision{int64(binary.BigEndian.Uint64(k[1:])), binary.BigEndian.Uint32(k[9:])}, nil
}

// The value of a history entry is one of
//
//	format | kindPut or kindDelete   | key
//	format | kindUpdate or kindCreate | CRC-32C of the record | its length | key
//
// The second form needs FormatCompressed. With it a compaction reads no record.
const (
	kindPut    = 0
	kindDelete = 1
	kindUpdate = 2
	kindCreate = 3
)

// historyEntry is the value of a history key.
type historyEntry struct {
	key     []byte
	deleted bool
	sum     codec.Checksum // the checksum of the uncompressed record; zero if unknown
	created bool           // the key is known not to exist at the previous revision; stored only with sum
}

func (e historyEntry) size() int {
	if e.sum.Length == 0 {
		return 2 + len(e.key)
	}
	return 2 + 4 + protowire.SizeVarint(uint64(e.sum.Length)) + len(e.key)
}

func (e historyEntry) appendTo(dst []byte) []byte {
	switch {
	case e.deleted:
		return append(append(dst, format, kindDelete), e.key...)
	case e.sum.Length == 0:
		return append(append(dst, format, kindPut), e.key...)
	case e.created:
		dst = append(dst, format, kindCreate)
	default:
		dst = append(dst, format, kindUpdate)
	}
	dst = binary.BigEndian.AppendUint32(dst, e.sum.CRC)
	return append(binary.AppendUvarint(dst, uint64(e.sum.Length)), e.key...)
}

// decodeHistory reverses appendTo. The key shares v's memory.
func decodeHistory(v []byte) (historyEntry, error) {
	if len(v) >= 2 && v[0] == format && v[1] <= kindDelete {
		return historyEntry{key: v[2:], deleted: v[1] == kindDelete}, nil
	}
	if len(v) < 2+4 || v[0] != format || v[1] > kindCreate {
		return historyEntry{}, fmt.Errorf("%w: history value of %d bytes", codec.ErrCorrupt, len(v))
	}
	length, n := binary.Uvarint(v[2+4:])
	if n <= 0 || length == 0 || length > math.MaxInt32 {
		return historyEntry{}, fmt.Errorf("%w: history value without a length", codec.ErrCorrupt)
	}
	sum := codec.Checksum{CRC: binary.BigEndian.Uint32(v[2:]), Length: int64(length)}
	return historyEntry{key: v[2+4+n:], sum: sum, created: v[1] == kindCreate}, nil
}

func tableKey(table byte, key []byte) []byte {
	k := make([]byte, 0, len(key)+3)
	k = append(k, spaceTables, table)
	k = append(k, key...)
	return append(k, 0)
}

func metaKey(name string) []byte { return append(append([]byte{spaceMeta}, name...), 0) }

// encodeNumber is the value of every meta key.
func encodeNumber(n uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 1+8), format), n)
}

func decodeNumber(v []byte) (uint64, error) {
	if len(v) > 0 && v[0] > format { // Open reads a number first
		return 0, fmt.Errorf("%w %d of a number, this version reads up to %d", ErrFormat, v[0], format)
	}
	if len(v) != 9 || v[0] != format {
		return 0, fmt.Errorf("%w: number of %d bytes", codec.ErrCorrupt, len(v))
	}
	return binary.BigEndian.Uint64(v[1:]), nil
}
