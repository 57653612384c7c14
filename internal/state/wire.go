// SPDX-License-Identifier: Apache-2.0

package state

import "google.golang.org/protobuf/encoding/protowire"

// Field numbers of etcd's messages (etcdserverpb/rpc.proto). Records are copied
// in encoded form.
const (
	fieldHeader = 1

	rangeKVs, rangeMore, rangeCount = 2, 3, 4
	putPrevKV                       = 2
	deleteDeleted, deletePrevKVs    = 2, 3
	txnSucceeded, txnResponses      = 2, 3
	opRange, opPut, opDelete, opTxn = 1, 2, 3, 4
	grantID, grantTTL               = 2, 3
	headerRevision                  = 3
)

func appendBytes(b []byte, field protowire.Number, v []byte) []byte {
	b = protowire.AppendTag(b, field, protowire.BytesType)
	return protowire.AppendBytes(b, v)
}

func appendInt(b []byte, field protowire.Number, v int64) []byte {
	if v == 0 {
		return b
	}
	b = protowire.AppendTag(b, field, protowire.VarintType)
	return protowire.AppendVarint(b, uint64(v))
}

// appendHeader appends the header of a response inside a transaction, which
// contains only the revision.
func appendHeader(b []byte, revision int64) []byte {
	return appendBytes(b, fieldHeader, appendInt(nil, headerRevision, revision))
}
