// SPDX-License-Identifier: Apache-2.0

package api

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/state"
)

// Field tags of the messages that are encoded here (etcdserverpb/rpc.proto):
// field number and wire type in one byte.
const (
	tagHeader = 1<<3 | byte(protowire.BytesType)

	tagHeaderCluster  = 1<<3 | byte(protowire.VarintType)
	tagHeaderMember   = 2<<3 | byte(protowire.VarintType)
	tagHeaderRevision = 3<<3 | byte(protowire.VarintType)
	tagHeaderTerm     = 4<<3 | byte(protowire.VarintType)

	tagRangeRecord = 2<<3 | byte(protowire.BytesType)
	tagRangeMore   = 3<<3 | byte(protowire.VarintType)
	tagRangeCount  = 4<<3 | byte(protowire.VarintType)

	tagStreamRange = 1<<3 | byte(protowire.BytesType)
)

// maxHeaderBytes is the largest size of a header field: tag, length and four
// numbers. It is below 128, so that the length takes one byte.
const maxHeaderBytes = 2 + 4*(1+binary.MaxVarintLen64)

// responseEncoder encodes responses around messages that state and kv return in
// wire format, and makes the ResponseHeader that each of them starts with.
type responseEncoder struct {
	cluster, member uint64
	ids             []byte // both in wire format
	term            func() uint64
}

func newResponseEncoder(cluster, member uint64, term func() uint64) responseEncoder {
	fixed := appendVarintField(nil, tagHeaderCluster, cluster)
	return responseEncoder{cluster, member, appendVarintField(fixed, tagHeaderMember, member), term}
}

// appendHeader appends the header as field 1 of a response.
func (e responseEncoder) appendHeader(b []byte, revision int64) []byte {
	at := len(b)
	b = append(b, tagHeader, 0)
	b = append(b, e.ids...)
	b = appendVarintField(b, tagHeaderRevision, uint64(revision))
	b = appendVarintField(b, tagHeaderTerm, e.term())
	b[at+1] = byte(len(b) - at - 2)
	return b
}

// header returns the header for responses that are not encoded here.
func (e responseEncoder) header(revision int64) *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: e.cluster, MemberId: e.member, Revision: revision, RaftTerm: e.term()}
}

// reply encodes a response: the header, then state's reply.
func (e responseEncoder) reply(r state.Reply) encodedMessage {
	b := make([]byte, 0, maxHeaderBytes+len(r.Payload))
	return append(e.appendHeader(b, r.Revision), r.Payload...)
}

// sharedReply is reply without copying state's reply, whose memory is l.
func (e responseEncoder) sharedReply(r state.Reply, reserved mem.BufferPool) encodedBuffers {
	front := mem.SliceBuffer(e.appendHeader(make([]byte, 0, maxHeaderBytes), r.Revision))
	return encodedBuffers{front, mem.NewBuffer(&r.Payload, reserved)}
}

// rangeResponse encodes a RangeResponse around records as the store returned
// them. Their memory is l, unless it is nil.
func (e responseEncoder) rangeResponse(r kv.Result, reserved *reservation) encodedBuffers {
	return rangeBuffers(e.appendHeader(make([]byte, 0, maxHeaderBytes), r.Revision), r, reserved)
}

// rangeStreamResponse encodes one chunk of a RangeStream. Only the last chunk
// has the header and the totals.
func (e responseEncoder) rangeStreamResponse(r kv.Result, last bool) encodedBuffers {
	var head []byte
	if last {
		head = e.appendHeader(make([]byte, 0, maxHeaderBytes), r.Revision)
	} else {
		r.More, r.Count = false, 0
	}
	body := len(head) + recordsSize(r)
	front := append(make([]byte, 0, maxHeaderBytes+1+binary.MaxVarintLen64), tagStreamRange)
	return rangeBuffers(append(binary.AppendUvarint(front, uint64(body)), head...), r, nil)
}

// maxCopiedBytes is the size up to which a response is copied into one buffer.
// Larger ones are sent from the buffers that their records are in.
const maxCopiedBytes = 16 << 10

// rangeBuffers appends the records and totals to the front of a RangeResponse.
func rangeBuffers(front []byte, r kv.Result, reserved *reservation) encodedBuffers {
	var pool mem.BufferPool = framePool{}
	if reserved != nil {
		pool = reserved
	}
	size := len(front) + recordsSize(r)
	if size > maxCopiedBytes && r.Frames != nil {
		p := make(encodedBuffers, 0, len(r.Frames)+2)
		p = append(p, mem.SliceBuffer(front))
		for i := range r.Frames {
			p = append(p, mem.NewBuffer(&r.Frames[i], pool))
		}
		if totals := appendTotals(nil, r); len(totals) > 0 {
			p = append(p, mem.SliceBuffer(totals))
		}
		return p
	}
	if size > maxCopiedBytes && len(r.Records) == 1 { // the store's cache may share the record
		record := r.Records[0]
		front = binary.AppendUvarint(append(front, tagRangeRecord), uint64(len(record)))
		sent := mem.Buffer(mem.SliceBuffer(record))
		if reserved != nil {
			sent = mem.NewBuffer((*[]byte)(&record), sharedReservation{reserved})
		}
		return encodedBuffers{mem.SliceBuffer(front), sent, mem.SliceBuffer(appendTotals(nil, r))}
	}
	fill := func(b []byte) []byte { return appendTotals(appendRecords(append(b, front...), r), r) }
	if reserved != nil {
		b := fill(make([]byte, 0, size))
		return encodedBuffers{mem.NewBuffer(&b, reserved)}
	}
	return pooledBuffer(size, fill)
}

// framePool returns frames to the store after they were sent. Nothing else
// refers to them.
type framePool struct{}

func (framePool) Get(size int) *[]byte { b := make([]byte, size); return &b }
func (framePool) Put(b *[]byte)        { kv.ReleaseFrame(b) }

// pooledBuffer fills a buffer of at most size bytes, which returns to the pool
// after sending.
func pooledBuffer(size int, fill func([]byte) []byte) encodedBuffers {
	b := buffers.Get(size)
	*b = fill((*b)[:0])
	return encodedBuffers{mem.NewBuffer(b, &buffers)}
}

// recordsSize is the size of what appendRecords and appendTotals append.
func recordsSize(r kv.Result) int {
	size := varintFieldSize(uint64(r.Count))
	if r.More {
		size += 2
	}
	if r.Frames != nil {
		for _, frame := range r.Frames {
			size += len(frame)
		}
		return size
	}
	for _, record := range r.Records {
		size += 1 + protowire.SizeBytes(len(record))
	}
	return size
}

func appendRecords(b []byte, r kv.Result) []byte {
	if r.Frames != nil {
		for _, frame := range r.Frames {
			b = append(b, frame...)
		}
		return b
	}
	for _, record := range r.Records {
		b = append(b, tagRangeRecord)
		b = binary.AppendUvarint(b, uint64(len(record)))
		b = append(b, record...)
	}
	return b
}

func appendTotals(b []byte, r kv.Result) []byte {
	if r.More {
		b = append(b, tagRangeMore, 1)
	}
	return appendVarintField(b, tagRangeCount, uint64(r.Count))
}

// appendVarintField omits zero, as protobuf does.
func appendVarintField(b []byte, tag byte, v uint64) []byte {
	if v == 0 {
		return b
	}
	return binary.AppendUvarint(append(b, tag), v)
}

func varintFieldSize(v uint64) int {
	if v == 0 {
		return 0
	}
	return 1 + protowire.SizeVarint(v)
}

// termCache caches the raft term for response headers: reading it from the node
// takes longer than encoding the rest of a header. No client makes decisions by
// the term.
type termCache struct {
	read  func() uint64
	epoch time.Time

	value   atomic.Uint64
	expires atomic.Int64 // nanoseconds after epoch
}

const termCacheTTL = 20 * time.Millisecond

func newTermCache(read func() uint64) *termCache { return &termCache{read: read, epoch: time.Now()} }

func (t *termCache) current() uint64 {
	now := time.Since(t.epoch)
	if now < time.Duration(t.expires.Load()) {
		return t.value.Load()
	}
	v := t.read()
	t.value.Store(v)
	t.expires.Store(int64(now + termCacheTTL))
	return v
}

// encodedMessage is a protobuf message in wire format. The codec takes
// ownership of its bytes.
type encodedMessage []byte

// encodedBuffers is a protobuf message in wire format, in one or more buffers.
// gRPC returns pooled buffers to their pool after sending them.
type encodedBuffers mem.BufferSlice

// codec is protobuf, and passes encoded messages through. Only our servers use
// it; it is not registered, so clients in this process keep gRPC's codec.
type codec struct {
	sent, received prometheus.Counter
}

func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	var out mem.BufferSlice
	switch v := v.(type) {
	case encodedMessage:
		out = mem.BufferSlice{mem.SliceBuffer(v)}
	case encodedBuffers:
		out = mem.BufferSlice(v)
	case proto.Message:
		b, err := proto.Marshal(v)
		if err != nil {
			return nil, fmt.Errorf("encode %T: %w", v, err)
		}
		out = mem.BufferSlice{mem.SliceBuffer(b)}
	default:
		return nil, fmt.Errorf("api: cannot encode a %T", v)
	}
	c.sent.Add(float64(out.Len()))
	return out, nil
}

// sizedMessage is a message that sees its encoding first. It returns nil if it
// refuses to be decoded.
type sizedMessage interface {
	prepare(encoded []byte) proto.Message
}

func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	c.received.Add(float64(data.Len()))
	b := data.MaterializeToBuffer(&buffers)
	defer b.Free()
	switch v := v.(type) {
	case sizedMessage:
		if m := v.prepare(b.ReadOnlyData()); m != nil {
			return decodeKnown.Unmarshal(b.ReadOnlyData(), m)
		}
		return nil
	case proto.Message:
		return decodeKnown.Unmarshal(b.ReadOnlyData(), v)
	}
	return fmt.Errorf("api: cannot decode a %T", v)
}

// decodeKnown drops the fields that this version does not know. Requests become
// commands in the log, where a newer member would obey a field that this one
// ignores, and their states would differ.
var decodeKnown = proto.UnmarshalOptions{DiscardUnknown: true}

// Name is the content subtype that clients request.
func (codec) Name() string { return "proto" }
