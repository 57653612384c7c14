// SPDX-License-Identifier: Apache-2.0

// Package compressed is the form in which the log, the store and checkpoints carry
// a large value:
//
//	method 1 | CRC-32C of what follows | CRC-32C of the value | S2 block
//
// The checksums are big-endian. The block begins with the value's length.
//
// The invariant: a Value expands to exactly what was compressed, or fails.
//
// Neighbours: state compresses a value once, before it is proposed; kv expands it for
// readers.
package compressed

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"

	"github.com/klauspost/compress/s2"
)

const (
	// MinLen is the length below which values are left alone. Pebble compresses several
	// of them together, which saves more.
	MinLen = 1 << 10
	// MaxRatio limits how far a Value expands, so that the size of a log entry or of a
	// table bounds the memory and the time that reading it takes. It is part of the format.
	MaxRatio = 32

	methodS2    = 1
	valueCRCAt  = 1 + 4
	headerBytes = valueCRCAt + 4
)

// ErrCorrupt: the bytes are not what Compress returned.
var ErrCorrupt = errors.New("corrupt compressed value")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Value is a result of [Compress] or [Parse].
type Value []byte

// scratch has the buffers of one call of Compress.
type scratch struct{ block, expanded []byte }

var scratchPool = sync.Pool{New: func() any { return new(scratch) }}

// Compress returns nil if the value is shorter than MinLen, would shrink by less than a
// quarter, or by more than MaxRatio.
func Compress(value []byte) Value {
	if len(value) < MinLen {
		return nil
	}
	s := scratchPool.Get().(*scratch)
	defer scratchPool.Put(s)
	//lint:ignore SA1019 S2 is part of the data format
	s.block = s2.Encode(s.block[:cap(s.block)], value)
	size := headerBytes + len(s.block)
	if size > len(value)-len(value)/4 || len(value) > MaxRatio*size {
		return nil
	}
	v := append(make(Value, 0, size), methodS2, 0, 0, 0, 0)
	v = append(binary.BigEndian.AppendUint32(v, crc32.Checksum(value, castagnoli)), s.block...)
	binary.BigEndian.PutUint32(v[1:], crc32.Checksum(v[valueCRCAt:], castagnoli))

	// Every member will have only this copy, so a fault of the encoder would lose the value.
	var err error
	s.expanded, err = v.AppendTo(s.expanded[:0])
	if err != nil || !bytes.Equal(s.expanded, value) {
		return nil
	}
	return v
}

// Parse checks the header of a Value, which shares b's memory. It fails with ErrCorrupt.
func Parse(b []byte) (Value, error) {
	if len(b) <= headerBytes || b[0] != methodS2 {
		return nil, fmt.Errorf("%w: no header in %d bytes", ErrCorrupt, len(b))
	}
	if n, err := s2.DecodedLen(b[headerBytes:]); err != nil || n == 0 || n > MaxRatio*len(b) {
		return nil, fmt.Errorf("%w: %d bytes claim to hold %d", ErrCorrupt, len(b), n)
	}
	return b, nil
}

// Intact reports whether the bytes are still those that Compress has checked. It is far
// cheaper than expanding them.
func (v Value) Intact() bool {
	return binary.BigEndian.Uint32(v[1:]) == crc32.Checksum(v[valueCRCAt:], castagnoli)
}

// Len returns the length of the expanded value.
func (v Value) Len() int {
	n, _ := s2.DecodedLen(v[headerBytes:]) // Parse has checked it
	return n
}

// CRC returns the CRC-32C of the expanded value.
func (v Value) CRC() uint32 { return binary.BigEndian.Uint32(v[valueCRCAt:]) }

// AppendTo appends the expanded value. It fails with ErrCorrupt.
func (v Value) AppendTo(dst []byte) ([]byte, error) {
	at, end := len(dst), len(dst)+v.Len()
	dst = slices.Grow(dst, end-at)[:end]
	if _, err := s2.Decode(dst[at:end:end], v[headerBytes:]); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	if crc32.Checksum(dst[at:], castagnoli) != v.CRC() {
		return nil, fmt.Errorf("%w: wrong checksum", ErrCorrupt)
	}
	return dst, nil
}
