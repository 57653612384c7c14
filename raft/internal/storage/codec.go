// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"encoding/binary"
	"errors"
)

// This file encodes the fields of raft's messages and snapshot files. Integers
// are varints, and texts are length-prefixed. Both are stored and sent between
// versions, so they must not change.

// ErrMessage is the error of a message that cannot be decoded.
var ErrMessage = errors.New("raft: corrupt message")

// Decoder reads values from the front of Rest. When one is missing or malformed
// it sets Bad, which the caller must check before it uses any of them.
type Decoder struct {
	Rest []byte
	Bad  bool
}

// Uvarint reads an unsigned integer.
func (d *Decoder) Uvarint() uint64 {
	v, rest, ok := CutUvarint(d.Rest)
	if !ok {
		d.Bad = true
		return 0
	}
	d.Rest = rest
	return v
}

// Byte reads one byte.
func (d *Decoder) Byte() byte {
	if len(d.Rest) == 0 {
		d.Bad = true
		return 0
	}
	b := d.Rest[0]
	d.Rest = d.Rest[1:]
	return b
}

// Varint reads a signed integer.
func (d *Decoder) Varint() int64 {
	v, n := binary.Varint(d.Rest)
	if n <= 0 {
		d.Bad = true
		return 0
	}
	d.Rest = d.Rest[n:]
	return v
}

// Text reads a text, and copies it.
func (d *Decoder) Text() string { return string(d.Bytes()) }

// Bytes returns a part of the message, without a copy.
func (d *Decoder) Bytes() []byte {
	n := d.Uvarint()
	if d.Bad || n > uint64(len(d.Rest)) {
		d.Bad = true
		return nil
	}
	b := d.Rest[:n:n]
	d.Rest = d.Rest[n:]
	return b
}

// AppendUvarints appends unsigned integers.
func AppendUvarints(to []byte, values ...uint64) []byte {
	for _, v := range values {
		to = binary.AppendUvarint(to, v)
	}
	return to
}

// EncodeNumber returns a message of one unsigned integer.
func EncodeNumber(v uint64) []byte { return binary.AppendUvarint(nil, v) }

// AppendText appends a text after its length.
func AppendText[T string | []byte](to []byte, text T) []byte {
	return append(binary.AppendUvarint(to, uint64(len(text))), text...)
}

// CutUvarint splits an unsigned integer off the front of data.
func CutUvarint(data []byte) (value uint64, rest []byte, ok bool) {
	value, n := binary.Uvarint(data)
	if n <= 0 {
		return 0, nil, false
	}
	return value, data[n:], true
}
