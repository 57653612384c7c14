// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"github.com/cleatd/cleat/kv/internal/codec"
)

// Record is an encoded mvccpb.KeyValue with its fields in order and zero fields
// left out, as protobuf writes it. It is sent without decoding. Records are
// immutable, so callers may keep them. The nil Record reads as a missing key.
//
// The methods Key, Value, CreateRevision, ModRevision, Version and Lease read the fields.
type Record = codec.Record

// NewRecord encodes a record into new memory.
func NewRecord(key, value []byte, create, mod, version, lease int64) Record {
	return codec.NewRecord(key, value, create, mod, version, lease)
}

// expand returns the record in r's memory if it is not compressed, and otherwise in new memory.
func expand(db database, r codec.Stored) (Record, error) {
	var buffer []byte
	return expandIn(db, &buffer, r)
}

// expandIn is expand for a caller that reads one record at a time into the same buffer.
func expandIn(db database, buffer *[]byte, r codec.Stored) (Record, error) {
	if !r.IsCompressed() {
		return Record(r), nil
	}
	if size := r.Size(); cap(*buffer) < size {
		*buffer = make([]byte, 0, size)
	}
	record, err := r.AppendTo((*buffer)[:0])
	if err != nil {
		return nil, db.ReadFailed(err)
	}
	return record, nil
}
