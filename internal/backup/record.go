// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/protofield"
	"github.com/cleatd/cleat/kv"
)

// decodeRecord returns an encoded mvccpb.KeyValue as a record. The encodings of etcd and cleat
// are records already, and the result then shares their memory.
func decodeRecord(encoded []byte) (kv.Record, error) {
	if isRecord(encoded) {
		return kv.Record(encoded), nil
	}
	var r mvccpb.KeyValue
	if err := proto.Unmarshal(encoded, &r); err != nil {
		return nil, err
	}
	return kv.NewRecord(r.Key, r.Value, r.CreateRevision, r.ModRevision, r.Version, r.Lease), nil
}

// recordFields has the wire types of mvccpb.KeyValue by field number.
var recordFields = [...]protowire.Type{
	1: protowire.BytesType,  // key
	2: protowire.VarintType, // create_revision
	3: protowire.VarintType, // mod_revision
	4: protowire.VarintType, // version
	5: protowire.BytesType,  // value
	6: protowire.VarintType, // lease
}

// isRecord reports whether a message is exactly what kv.NewRecord would encode: known fields in
// order, none of them zero, and each in its shortest form.
func isRecord(message []byte) bool {
	var last protowire.Number
	for f, err := range protofield.All(message) {
		if err != nil || f.Number <= last || int(f.Number) >= len(recordFields) || f.Type != recordFields[f.Number] {
			return false
		}
		last = f.Number
		number := f.Integer + uint64(len(f.Bytes)) // the varint after the tag: a value or a length
		shortest := protowire.SizeTag(f.Number) + protowire.SizeVarint(number) + len(f.Bytes)
		if number == 0 || len(f.Encoded) != shortest {
			return false
		}
	}
	return true
}
