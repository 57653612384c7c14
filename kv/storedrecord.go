// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/internal/compressed"
)

// storedRecord is a record as Pebble and the caches hold it. It is either a Record or,
// after [Batch.Upgrade],
//
//	0 | length of the head | head: the Record without its value | compressed.Value
//
// No protobuf message begins with a zero. Other packages can read only expanded records, so
// no result, cost or hash depends on the form.
type storedRecord []byte

const compressedMark = 0

func newCompressedRecord(head Record, value compressed.Value) storedRecord {
	r := make([]byte, 0, 1+protowire.SizeBytes(len(head))+len(value))
	return append(protowire.AppendBytes(append(r, compressedMark), head), value...)
}

// parseStoredRecord checks what all other methods rely on.
func parseStoredRecord(b []byte) (storedRecord, error) {
	r := storedRecord(b)
	if !r.isCompressed() {
		return r, nil
	}
	_, value, ok := cutField(b[1:])
	if !ok {
		return nil, fmt.Errorf("%w: truncated head", errCorrupt)
	}
	if _, err := compressed.Parse(value); err != nil {
		return nil, fmt.Errorf("%w: %w", errCorrupt, err)
	}
	return r, nil
}

func (r storedRecord) isCompressed() bool { return len(r) > 0 && r[0] == compressedMark }

// split returns the whole record and no value unless that is compressed.
func (r storedRecord) split() (head Record, value compressed.Value) {
	if !r.isCompressed() {
		return Record(r), nil
	}
	h, v, _ := cutField(r[1:])
	return h[:len(h):len(h)], v
}

// head returns the record in r's memory. It may lack its value.
func (r storedRecord) head() Record {
	head, _ := r.split()
	return head
}

// size returns the length of the expanded record.
func (r storedRecord) size() int {
	head, value := r.split()
	if value == nil {
		return len(head)
	}
	return len(head) + protowire.SizeTag(fieldValue) + protowire.SizeBytes(value.Len())
}

func (r storedRecord) valueLen() int {
	head, value := r.split()
	if value == nil {
		return len(head.Value())
	}
	return value.Len()
}

// appendTo appends the expanded record.
func (r storedRecord) appendTo(dst []byte) ([]byte, error) {
	head, value := r.split()
	if value == nil {
		return append(dst, head...), nil
	}
	_, _, at := head.field(fieldValue)
	dst, err := value.AppendTo(appendValueTag(append(dst, head[:at]...), value.Len()))
	if err != nil {
		return nil, fmt.Errorf("%w of revision %d: %w", errCorrupt, head.ModRevision(), err)
	}
	return append(dst, head[at:]...), nil
}

func appendValueTag(dst []byte, length int) []byte {
	return protowire.AppendVarint(protowire.AppendTag(dst, fieldValue, protowire.BytesType), uint64(length))
}

// checksum returns that of the expanded record, without expanding it.
func (r storedRecord) checksum() (sum checksum) {
	head, value := r.split()
	if value == nil {
		sum.add(head)
		return sum
	}
	_, _, at := head.field(fieldValue)
	sum.add(appendValueTag(bytes.Clone(head[:at]), value.Len()))
	sum = sum.followedBy(checksum{value.CRC(), int64(value.Len())})
	sum.add(head[at:])
	return sum
}

// expand returns the record in r's memory if it is not compressed, and otherwise in new memory.
func (s *Store) expand(r storedRecord) (Record, error) {
	var buffer []byte
	return s.expandIn(&buffer, r)
}

// expandIn is expand for a caller that reads one record at a time into the same buffer.
func (s *Store) expandIn(buffer *[]byte, r storedRecord) (Record, error) {
	if !r.isCompressed() {
		return Record(r), nil
	}
	if size := r.size(); cap(*buffer) < size {
		*buffer = make([]byte, 0, size)
	}
	record, err := r.appendTo((*buffer)[:0])
	if err != nil {
		return nil, s.readFailed(err)
	}
	return record, nil
}
