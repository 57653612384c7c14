// SPDX-License-Identifier: Apache-2.0

package codec

import (
	"bytes"
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/internal/compressed"
)

// Stored is a record as Pebble and the caches hold it. It is either a Record or,
// in an upgraded store,
//
//	0 | length of the head | head: the Record without its value | compressed.Value
//
// No protobuf message begins with a zero. Package kv returns only expanded records, so
// no result, cost or hash depends on the form.
type Stored []byte

const compressedMark = 0

// ErrCorrupt is the error of stored bytes that cannot be decoded.
var ErrCorrupt = errors.New("kv: corrupt record")

// NewCompressed joins a record without a value and the compressed value.
func NewCompressed(head Record, value compressed.Value) Stored {
	r := make([]byte, 0, 1+protowire.SizeBytes(len(head))+len(value))
	return append(protowire.AppendBytes(append(r, compressedMark), head), value...)
}

// ParseStored checks the structure on which the methods of Stored rely.
func ParseStored(b []byte) (Stored, error) {
	r := Stored(b)
	if !r.IsCompressed() {
		return r, nil
	}
	_, value, ok := CutField(b[1:])
	if !ok {
		return nil, fmt.Errorf("%w: truncated head", ErrCorrupt)
	}
	if _, err := compressed.Parse(value); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return r, nil
}

// IsCompressed reports whether the record has to be expanded before its value is read.
func (r Stored) IsCompressed() bool { return len(r) > 0 && r[0] == compressedMark }

// Split returns the head and the compressed value. If the record is not compressed, head
// is all of it, and value is nil.
func (r Stored) Split() (head Record, value compressed.Value) {
	if !r.IsCompressed() {
		return Record(r), nil
	}
	h, v, _ := CutField(r[1:])
	return h[:len(h):len(h)], v
}

// Head returns the record in r's memory. It may lack its value.
func (r Stored) Head() Record {
	head, _ := r.Split()
	return head
}

// WithoutValue returns the record for a keys_only request. It shares r's memory
// unless a value and a lease follow each other there.
func (r Stored) WithoutValue() Stored {
	head := r.Head()
	value, _, at := head.field(fieldValue)
	if value == nil {
		return Stored(head)
	}
	return appendNumber(head[:at:at], fieldLease, head[at:].Lease())
}

// CloneWithoutValue is WithoutValue in new memory.
func (r Stored) CloneWithoutValue() Stored {
	head := r.Head()
	_, _, at := head.field(fieldValue)
	return appendNumber(bytes.Clone(head[:at]), fieldLease, head.Lease())
}

// AppendNumbers appends the fields other than key and value. After [AppendKey], the result is
// that of WithoutValue.
func (r Stored) AppendNumbers(dst []byte) []byte {
	head := r.Head()
	for _, field := range [...]protowire.Number{fieldCreate, fieldMod, fieldVersion, fieldLease} {
		dst = appendNumber(dst, field, head.number(field))
	}
	return dst
}

// Size returns the length of the expanded record.
func (r Stored) Size() int {
	head, value := r.Split()
	if value == nil {
		return len(head)
	}
	return len(head) + protowire.SizeTag(fieldValue) + protowire.SizeBytes(value.Len())
}

// ValueLen returns the length of the expanded value.
func (r Stored) ValueLen() int {
	head, value := r.Split()
	if value == nil {
		return len(head.Value())
	}
	return value.Len()
}

// AppendTo appends the expanded record.
func (r Stored) AppendTo(dst []byte) ([]byte, error) {
	head, value := r.Split()
	if value == nil {
		return append(dst, head...), nil
	}
	_, _, at := head.field(fieldValue)
	dst, err := value.AppendTo(appendValueTag(append(dst, head[:at]...), value.Len()))
	if err != nil {
		return nil, fmt.Errorf("%w of revision %d: %w", ErrCorrupt, head.ModRevision(), err)
	}
	return append(dst, head[at:]...), nil
}

func appendValueTag(dst []byte, length int) []byte {
	return protowire.AppendVarint(protowire.AppendTag(dst, fieldValue, protowire.BytesType), uint64(length))
}

// Checksum returns the checksum of the expanded record, without expanding it.
func (r Stored) Checksum() (sum Checksum) {
	r.AddTo(&sum)
	return sum
}

// AddTo appends the expanded record to the bytes that sum covers, without expanding it.
func (r Stored) AddTo(sum *Checksum) {
	head, value := r.Split()
	if value == nil {
		sum.Add(head)
		return
	}
	_, _, at := head.field(fieldValue)
	sum.Add(appendValueTag(bytes.Clone(head[:at]), value.Len()))
	*sum = sum.FollowedBy(Checksum{value.CRC(), int64(value.Len())})
	sum.Add(head[at:])
}

// CutField splits a length-prefixed field off the front of b.
func CutField(b []byte) (part, rest []byte, ok bool) {
	part, n := protowire.ConsumeBytes(b)
	return part, b[max(n, 0):], n > 0
}
