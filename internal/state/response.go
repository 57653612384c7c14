// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/kv"
)

// response is an encoded message in parts. Records are copied once, by
// appendTo, however deep their transaction is nested. Adding to a nil response
// does nothing.
type response struct {
	parts [][]byte
	size  int
}

func newResponse() *response { return &response{parts: make([][]byte, 0, 8)} }

func (r *response) add(part []byte) {
	if r != nil && len(part) > 0 {
		r.parts, r.size = append(r.parts, part), r.size+len(part)
	}
}

func (r *response) addInt(field protowire.Number, v int64) {
	if r != nil {
		r.add(appendInt(nil, field, v))
	}
}

func (r *response) addRecords(field protowire.Number, records ...kv.Record) {
	if r == nil {
		return
	}
	heads := make([]byte, 0, 4*len(records))
	for _, record := range records {
		at := len(heads)
		heads = appendLength(heads, field, len(record))
		r.add(heads[at:])
		r.add(record)
	}
}

// recordBlocks encodes records as a repeated field. Many small records share a block, so
// they need no memory beside their bytes.
type recordBlocks struct {
	field  protowire.Number
	blocks [][]byte
}

const recordBlockBytes = 64 << 10

// add copies the record of a key, if that exists.
func (b *recordBlocks) add(k kv.Visited) error {
	if !k.Exists {
		return nil
	}
	record, err := k.Record()
	if err != nil {
		return err
	}
	need := protowire.SizeTag(b.field) + protowire.SizeBytes(len(record))
	if n := len(b.blocks); n == 0 || cap(b.blocks[n-1])-len(b.blocks[n-1]) < need {
		b.blocks = append(b.blocks, make([]byte, 0, max(need, min(n*need, recordBlockBytes))))
	}
	last := &b.blocks[len(b.blocks)-1]
	*last = append(appendLength(*last, b.field, len(record)), record...)
	return nil
}

// addRange adds a RangeResponse without its header.
func (r *response) addRange(result kv.Result) {
	if result.Frames == nil {
		r.addRecords(rangeKVs, result.Records...)
	}
	for _, frame := range result.Frames {
		r.add(frame)
	}
	if result.More {
		r.addInt(rangeMore, 1)
	}
	r.addInt(rangeCount, result.Count)
}

// opStart is the place of a ResponseOp whose length is not known yet.
type opStart struct{ part, size int }

func (r *response) beginOp() opStart {
	if r == nil {
		return opStart{}
	}
	r.parts = append(r.parts, nil)
	return opStart{len(r.parts) - 1, r.size}
}

// endOp makes everything since beginOp the response to one request of a
// transaction, with a header. Like in etcd, that of a nested transaction is
// empty.
func (r *response) endOp(at opStart, op *pb.RequestOp, revision int64) {
	if r == nil {
		return
	}
	var field protowire.Number
	switch {
	case op.GetRequestRange() != nil:
		field = opRange
	case op.GetRequestPut() != nil:
		field = opPut
	case op.GetRequestDeleteRange() != nil:
		field = opDelete
	case op.GetRequestTxn() != nil:
		field, revision = opTxn, 0
	default:
		r.parts[at.part] = appendLength(nil, txnResponses, 0)
		r.size += len(r.parts[at.part])
		return
	}
	var buffer [16]byte
	header := appendHeader(buffer[:0], revision)
	body := len(header) + r.size - at.size
	head := appendLength(make([]byte, 0, 32), txnResponses, protowire.SizeTag(field)+protowire.SizeBytes(body))
	r.parts[at.part] = append(appendLength(head, field, body), header...)
	r.size += len(r.parts[at.part])
}

// appendTo appends the message to a prefix.
func (r *response) appendTo(prefix []byte) []byte {
	b := slices.Grow(prefix, r.size)
	for _, part := range r.parts {
		b = append(b, part...)
	}
	return b
}

// addTxn adds a TxnResponse without its header. leaf executes a request that is
// no transaction, adds its response and returns the revision for its header.
func (r *response) addTxn(txn *pb.TxnRequest, b branches, leaf func(*pb.RequestOp) (revision int64, err error)) error {
	if b.succeeded {
		r.addInt(txnSucceeded, 1)
	}
	nested := b.nested
	for _, op := range b.ops(txn) {
		var revision int64
		var err error
		at := r.beginOp()
		if op.GetRequestTxn() != nil {
			err, nested = r.addTxn(op.GetRequestTxn(), nested[0], leaf), nested[1:]
		} else {
			revision, err = leaf(op)
		}
		if err != nil {
			return err
		}
		r.endOp(at, op, revision)
	}
	return nil
}

func appendLength(b []byte, field protowire.Number, length int) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.BytesType), uint64(length))
}
