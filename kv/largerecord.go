// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// Many reads need only the head of a record, which is all of it but the value: lists of keys,
// compares, sorts by revision, and every write, for the record that it replaces. So from
// FormatHeads on, a record with a large value is stored under two keys, in one batch:
//
//	k<key> 00 <version> -> formatHead | sub-revision | three lengths | the head without its key
//	l<key> 00 <version> -> what the first key would otherwise hold
//
// The first key alone decides whether a version exists. Both forms can occur in any store,
// because nothing rewrites the records of an older format.

// largeValueBytes is the stored size from which a value is large. For a smaller value, a second key
// would cost writes and reads of values more than it saves reads of heads.
const largeValueBytes = 512

// formatHead replaces format as the first byte of a value that holds a head.
const formatHead = 2

// head is a version of a key as it can be read without a large record. It is valid as long
// as the memory that it was read from.
type head struct {
	record codec.Stored // without its value if the record is large; nil for a tombstone
	sub    uint32
	large  bool

	// Only for a large record: the lengths of the expanded record and of its value, and of
	// what Pebble stores under the second key.
	recordLen, valueLen, storedLen int
}

// size returns the length of the expanded record.
func (h head) size() int {
	if h.large {
		return h.recordLen
	}
	return h.record.Size()
}

// valueSize returns the length of the expanded value.
func (h head) valueSize() int {
	if h.large {
		return h.valueLen
	}
	return h.record.ValueLen()
}

// appendHead appends the value of a large record's first key.
func appendHead(dst []byte, sub uint32, record codec.Stored) []byte {
	dst = binary.AppendUvarint(append(dst, formatHead), uint64(sub))
	for _, length := range [...]int{record.Size(), record.ValueLen(), versionedValueSize(sub, record)} {
		dst = binary.AppendUvarint(dst, uint64(length))
	}
	return record.AppendNumbers(dst)
}

// maxHeadBytes bounds the result of appendHead: a byte, four varints of 32 bits, and four fields of 64.
const maxHeadBytes = 1 + 4*binary.MaxVarintLen32 + 4*(1+binary.MaxVarintLen64)

// decodeHead decodes the value of a key in spaceKeys, in either form. The record of a large
// one still lacks its key.
func decodeHead(v []byte) (h head, err error) {
	if len(v) == 0 || v[0] != formatHead {
		h.sub, h.record, err = decodeVersionedValue(v)
		return h, err
	}
	var numbers [4]uint64
	rest := v[1:]
	for i := range numbers {
		n, size := binary.Uvarint(rest)
		if size <= 0 || n > math.MaxUint32 {
			return head{}, fmt.Errorf("%w: head %x", codec.ErrCorrupt, v)
		}
		numbers[i], rest = n, rest[size:]
	}
	return head{
		record: rest, sub: uint32(numbers[0]), large: true,
		recordLen: int(numbers[1]), valueLen: int(numbers[2]), storedLen: int(numbers[3]),
	}, nil
}

// appendLargeKey appends the second key of a large record.
func appendLargeKey(dst, key []byte, main int64) []byte {
	start := len(dst)
	dst = appendVersionedKey(dst, key, encodeVersion(main, false))
	dst[start] = spaceLarge
	return dst
}

// setVersion writes one version of a key into a batch for a store of a format. A tombstone has
// no record.
func setVersion(b *pebble.Batch, format int64, key []byte, at revision, deleted bool, record codec.Stored) {
	large := format >= FormatHeads && len(record)-len(key) >= largeValueBytes
	version := encodeVersion(at.main, deleted)
	op := b.SetDeferred(len(key)+versionedKeyOverhead, versionedValueSize(at.sub, record)) // spares a copy
	appendVersionedValue(op.Value[:0], at.sub, record)
	if !large {
		appendVersionedKey(op.Key[:0], key, version)
		return
	}
	appendLargeKey(op.Key[:0], key, at.main)
	value := appendHead(make([]byte, 0, maxHeadBytes), at.sub, record)
	op = b.SetDeferred(len(key)+versionedKeyOverhead, len(value))
	appendVersionedKey(op.Key[:0], key, version)
	copy(op.Value, value)
}

// largeReader reads large records for one iterator, and sees the same data as that.
type largeReader struct {
	it         *pebble.Iterator // nil until the first read
	seek, head []byte           // buffers
}

// head reads the version under the iterator, but no large record. The result is valid until
// the iterator moves.
func (it diskIter) head() (head, error) {
	v, err := it.ValueAndErr()
	if err != nil {
		return head{}, it.db.ReadFailed(err)
	}
	h, err := decodeHead(v)
	if err == nil && h.large {
		var key []byte
		key, _, _, err = decodeVersionedKey(it.Key())
		it.large.head = append(codec.AppendKey(it.large.head[:0], key), h.record...)
		h.record = it.large.head
	}
	if err != nil {
		return head{}, it.db.ReadFailed(err)
	}
	return h, nil
}

// whole returns the record of a head. A large one is valid until the next is read.
func (it diskIter) whole(h head) (codec.Stored, error) {
	if !h.large {
		return h.record, nil
	}
	return it.largeRecord(h.record.Head())
}

// largeRecord reads the large record that has a head. The result is valid until the next call.
func (it diskIter) largeRecord(head Record) (codec.Stored, error) {
	record, err := it.large.read(it, head.Key(), head.ModRevision())
	if err != nil {
		return nil, it.db.ReadFailed(err)
	}
	return record, nil
}

func (l *largeReader) read(parent diskIter, key []byte, main int64) (_ codec.Stored, err error) {
	if l.it == nil {
		bounds := &pebble.IterOptions{LowerBound: []byte{spaceLarge, 0}, UpperBound: []byte{spaceLarge + 1, 0}}
		l.it, err = parent.Clone(pebble.CloneOptions{IterOptions: bounds})
		if err != nil {
			return nil, err
		}
	}
	l.seek = appendLargeKey(l.seek[:0], key, main)
	seek := l.it.SeekPrefixGE
	if parent.db.Corruption.Salvaging {
		seek = l.it.SeekGE // it reads no Bloom filter, which may be the corrupt block
	}
	if !seek(l.seek) || !bytes.Equal(l.it.Key(), l.seek) {
		if err := l.it.Error(); err != nil {
			return nil, err
		}
		return nil, fmt.Errorf("%w: a head of revision %d has no record", codec.ErrCorrupt, main)
	}
	v, err := l.it.ValueAndErr()
	if err != nil {
		return nil, err
	}
	_, record, err := decodeVersionedValue(v)
	return record, err
}

func (l *largeReader) close() error {
	if l.it == nil {
		return nil
	}
	return l.it.Close()
}
