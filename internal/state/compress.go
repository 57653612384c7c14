// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/compressed"
	"github.com/cleatd/cleat/kv"
)

// The member that accepts a request compresses its large values, and the log, the store
// and checkpoints carry them like that. Apply expands them only for a command that reads them.
//
// A command with flagTagged is a put or a transaction, and requires compressedFormat. In the
// put, or in those of the transaction's own branches, the value is tagged unless it is empty:
//
//	plainTag | the value
//	a compressed.Value, whose first byte differs from that in every bit
//
// The puts of nested transactions are unchanged.
const (
	compressedFormat = 7
	plainTag         = 0xfe
)

// The fields that lead from a command's body to its tagged values, level by level.
var (
	putValuePath = fieldPath{{2}}              // value
	txnValuePath = fieldPath{{2, 3}, {2}, {2}} // success and failure, request_put, value
)

type fieldPath [][]protowire.Number

// Compress returns a command with the same effects and result, whose large values are
// compressed. It returns its argument if there are none.
//
// The allowance of a command shrinks with its length, so ErrEntryFull becomes more likely.
func Compress(command []byte) []byte {
	if len(command) < compressed.MinLen || command[2]&flagTagged != 0 {
		return command
	}
	k, _, body, err := splitCommand(command)
	if err != nil || k != kindPut && k != kindTxn {
		return command
	}
	path := putValuePath
	if k == kindTxn {
		path = txnValuePath
	}
	var c compressor
	if !c.compress(body, path) || c.saved == 0 {
		return command
	}
	out := append(make([]byte, 0, len(command)-c.saved+len(c.values)), command[:len(command)-len(body)]...)
	out[0], out[2] = max(out[0], compressedFormat), out[2]|flagTagged
	return c.rewrite(out, body, path)
}

// compressor passes over an encoded request twice, so that it copies nothing unless a value
// is worth it.
type compressor struct {
	values []compressed.Value // in order; nil for one that stays as it is
	saved  int                // bytes
}

// compress collects the values at the end of a path. It returns false for a malformed message.
func (c *compressor) compress(message []byte, path fieldPath) bool {
	if len(path) == 0 {
		value := compressed.Compress(message)
		c.values = append(c.values, value)
		if value != nil {
			c.saved += len(message) - len(value)
		}
		return true
	}
	for len(message) > 0 {
		_, content, size := path.firstField(message)
		if size < 0 || len(content) > 0 && !c.compress(content, path[1:]) {
			return false
		}
		message = message[size:]
	}
	return true
}

// rewrite appends a message that compress has accepted, with tagged values.
func (c *compressor) rewrite(out, message []byte, path fieldPath) []byte {
	if len(path) == 0 {
		value := c.values[0]
		c.values = c.values[1:]
		if value == nil {
			return append(append(out, plainTag), message...)
		}
		return append(out, value...)
	}
	for len(message) > 0 {
		field, content, size := path.firstField(message)
		if at := len(out); len(content) > 0 {
			out = c.rewrite(out, content, path[1:])
			out = slices.Insert(out, at, appendLength(nil, field, len(out)-at)...)
		} else {
			out = append(out, message[:size]...)
		}
		message = message[size:]
	}
	return out
}

// firstField returns the size of a message's first field, negative if it is malformed, and
// its content if the path leads into it.
func (p fieldPath) firstField(message []byte) (field protowire.Number, content []byte, size int) {
	field, wireType, size := protowire.ConsumeField(message)
	if size > 0 && wireType == protowire.BytesType && slices.Contains(p[0], field) {
		_, _, tag := protowire.ConsumeTag(message)
		content, _ = protowire.ConsumeBytes(message[tag:])
	}
	return field, content, size
}

// compressedPuts are the puts of a request whose Value is a compressed.Value.
type compressedPuts map[*pb.PutRequest]bool

// errCorruptValue is the result of a command whose value was corrupted on its way into the
// log. Once stored, it would stop every member that reads it.
var errCorruptValue = errors.New("state: a value was corrupted before it was applied; check the members' memory")

// untag removes the tags from the plain values of a request, and returns the other puts.
// body is what the request was decoded from.
func untag(request proto.Message, body []byte) (compressedPuts, error) {
	var puts []*pb.PutRequest
	switch r := request.(type) {
	case *pb.PutRequest:
		puts = append(puts, r)
	case *pb.TxnRequest:
		for _, op := range slices.Concat(r.Success, r.Failure) {
			puts = append(puts, op.GetRequestPut())
		}
	}
	found := compressedPuts{}
	for _, put := range puts {
		switch value := put.GetValue(); {
		case len(value) == 0:
		case value[0] == plainTag:
			put.Value = value[1:]
		case isIntact(value):
			found[put] = true
		case bytes.Contains(body, value): // as on every member with the same digest
			return nil, errCorruptValue
		default:
			return nil, errors.New("state: a value was corrupted in this machine's memory")
		}
	}
	return found, nil
}

func isIntact(value []byte) bool {
	v, err := compressed.Parse(value)
	return err == nil && v.Intact()
}

// valueLen returns the length of the value that the client has sent.
func (c compressedPuts) valueLen(put *pb.PutRequest) int {
	if c[put] {
		return compressed.Value(put.Value).Len()
	}
	return len(put.Value)
}

// withValues is with for a request that may have compressed values.
func withValues[M proto.Message](a *applier, body []byte, r M, fn func(M) (Reply, error)) (Reply, error) {
	if a.command[2]&flagTagged == 0 {
		return with(body, r, fn)
	}
	return with(body, r, func(r M) (_ Reply, err error) {
		a.compressed, err = untag(r, body)
		if err != nil {
			return Reply{}, err
		}
		return fn(r)
	})
}

// store stores the value of a put, and returns the record that it replaces.
func (w txnWriter) store(r *pb.PutRequest, value []byte, lease int64) kv.Record {
	if w.applier.compressed[r] {
		return w.txn.PutCompressed(r.Key, r.Value, lease)
	}
	return w.txn.Put(r.Key, value, lease)
}
