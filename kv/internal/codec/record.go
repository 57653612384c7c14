// SPDX-License-Identifier: Apache-2.0

// Package codec encodes the records of package kv.
//
// A [Record] is a version of a key in the form that goes on the wire. A [Stored] is the
// same in the form that Pebble and the caches hold, where its value may be compressed.
//
// The invariant: the size and the [Checksum] of a stored record are those of its expanded
// form, so members that compress and members that do not compute the same results. Both
// forms are on disk and must not change.
package codec

import "google.golang.org/protobuf/encoding/protowire"

// Field numbers of mvccpb.KeyValue.
const (
	fieldKey     protowire.Number = 1
	fieldCreate  protowire.Number = 2
	fieldMod     protowire.Number = 3
	fieldVersion protowire.Number = 4
	fieldValue   protowire.Number = 5
	fieldLease   protowire.Number = 6
)

// Record is an encoded mvccpb.KeyValue with its fields in order and zero fields
// left out, as protobuf writes it. It is sent without decoding. Records are
// immutable, so callers may keep them. The nil Record reads as a missing key.
type Record []byte

// NewRecord encodes a record into new memory.
func NewRecord(key, value []byte, create, mod, version, lease int64) Record {
	r := AppendKey(make([]byte, 0, len(key)+len(value)+48), key)
	r = appendNumber(r, fieldCreate, create)
	r = appendNumber(r, fieldMod, mod)
	r = appendNumber(r, fieldVersion, version)
	if len(value) > 0 {
		r = protowire.AppendTag(r, fieldValue, protowire.BytesType)
		r = protowire.AppendBytes(r, value)
	}
	return appendNumber(r, fieldLease, lease)
}

// AppendKey appends the first field of a record.
func AppendKey(dst, key []byte) []byte {
	if len(key) == 0 {
		return dst
	}
	return protowire.AppendBytes(protowire.AppendTag(dst, fieldKey, protowire.BytesType), key)
}

func appendNumber(b []byte, field protowire.Number, v int64) []byte {
	if v == 0 {
		return b
	}
	b = protowire.AppendTag(b, field, protowire.VarintType)
	return protowire.AppendVarint(b, uint64(v))
}

// field returns a field's content: bytes for key and value, a number for the
// others. at is the offset of the field, or len(r) if it is missing.
func (r Record) field(want protowire.Number) (content []byte, number int64, at int) {
	for rest := []byte(r); len(rest) > 0; {
		at = len(r) - len(rest)
		field, kind, n := protowire.ConsumeTag(rest)
		if n < 0 {
			break
		}
		rest = rest[n:]
		switch kind {
		case protowire.BytesType:
			content, n = protowire.ConsumeBytes(rest)
		case protowire.VarintType:
			var v uint64
			v, n = protowire.ConsumeVarint(rest)
			number = int64(v)
		default:
			n = -1
		}
		if n < 0 {
			break
		}
		if field == want {
			return content, number, at
		}
		if field > want {
			return nil, 0, at
		}
		rest = rest[n:]
	}
	return nil, 0, len(r)
}

// Key returns the key.
func (r Record) Key() []byte { k, _, _ := r.field(fieldKey); return k }

// Value returns the value.
func (r Record) Value() []byte {
	v, _, _ := r.field(fieldValue)
	return v
}

func (r Record) number(field protowire.Number) int64 {
	_, v, _ := r.field(field)
	return v
}

// CreateRevision returns the revision at which the key was created.
func (r Record) CreateRevision() int64 { return r.number(fieldCreate) }

// ModRevision returns the revision of this record.
func (r Record) ModRevision() int64 { return r.number(fieldMod) }

// Version counts the puts since the key was created.
func (r Record) Version() int64 { return r.number(fieldVersion) }

// Lease returns the lease that the key is attached to, or zero.
func (r Record) Lease() int64 { return r.number(fieldLease) }
