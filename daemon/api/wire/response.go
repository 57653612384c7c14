// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"encoding/binary"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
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

	tagTxnSucceeded = 2<<3 | byte(protowire.VarintType)

	tagStreamRange = 1<<3 | byte(protowire.BytesType)
)

// maxHeaderBytes is the largest size of a header field: tag, length and four
// numbers. It is below 128, so that the length takes one byte.
const maxHeaderBytes = 2 + 4*(1+binary.MaxVarintLen64)

// Encoder encodes responses around messages that state and kv return in
// wire format, and makes the ResponseHeader that each of them starts with.
type Encoder struct {
	cluster, member uint64
	ids             []byte // the cluster ID and the member ID in wire format
	term            func() uint64
}

// NewEncoder returns the encoder of a member. It caches the result of term briefly.
func NewEncoder(cluster, member uint64, term func() uint64) Encoder {
	fixed := appendVarintField(nil, tagHeaderCluster, cluster)
	return Encoder{cluster, member, appendVarintField(fixed, tagHeaderMember, member), newTermCache(term).current}
}

func (e Encoder) appendHeader(b []byte, revision int64) []byte {
	at := len(b)
	b = append(b, tagHeader, 0)
	b = append(b, e.ids...)
	b = appendVarintField(b, tagHeaderRevision, uint64(revision))
	b = appendVarintField(b, tagHeaderTerm, e.term())
	b[at+1] = byte(len(b) - at - 2)
	return b
}

// Header returns the header for responses that are not encoded here.
func (e Encoder) Header(revision int64) *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: e.cluster, MemberId: e.member, Revision: revision, RaftTerm: e.term()}
}

// Reply encodes a response: the header, then state's reply.
func (e Encoder) Reply(r state.Reply) Message {
	b := make([]byte, 0, maxHeaderBytes+len(r.Payload))
	return append(e.appendHeader(b, r.Revision), r.Payload...)
}

// SharedReply is Reply without copying the payload, which goes to reserved once it is sent.
func (e Encoder) SharedReply(r state.Reply, reserved mem.BufferPool) Buffers {
	front := mem.SliceBuffer(e.appendHeader(make([]byte, 0, maxHeaderBytes), r.Revision))
	return Buffers{front, mem.NewBuffer(&r.Payload, reserved)}
}

// Succeeded returns that field of a TxnResponse from Reply or SharedReply. It follows the
// header, and is omitted if it is false.
func Succeeded(response any) bool {
	var payload []byte
	switch r := response.(type) {
	case Message:
		payload = r[2+r[1]:]
	case Buffers:
		payload = r[len(r)-1].ReadOnlyData()
	}
	return len(payload) > 0 && payload[0] == tagTxnSucceeded
}

// Range encodes a RangeResponse around records as the store returned them. If the
// response's memory is reserved, reserved gets each buffer that gRPC has sent, and must
// not keep it. Otherwise it is nil.
func (e Encoder) Range(r kv.Result, reserved mem.BufferPool) Buffers {
	return rangeBuffers(e.appendHeader(make([]byte, 0, maxHeaderBytes), r.Revision), r, reserved)
}

// RangeChunk encodes one chunk of a RangeStream. Only the last chunk
// has the header and the totals.
func (e Encoder) RangeChunk(r kv.Result, last bool) Buffers {
	var head []byte
	if last {
		head = e.appendHeader(make([]byte, 0, maxHeaderBytes), r.Revision)
	} else {
		r.More, r.Count = false, 0
	}
	body := len(head) + RecordsSize(r)
	front := append(make([]byte, 0, maxHeaderBytes+1+binary.MaxVarintLen64), tagStreamRange)
	return rangeBuffers(append(binary.AppendUvarint(front, uint64(body)), head...), r, nil)
}

// MaxCopiedBytes is the size up to which a response is copied into one buffer.
// Larger ones are sent from the buffers that their records are in.
const MaxCopiedBytes = 16 << 10

// rangeBuffers appends the records and totals to the front of a RangeResponse.
func rangeBuffers(front []byte, r kv.Result, reserved mem.BufferPool) Buffers {
	size := len(front) + RecordsSize(r)
	if size > MaxCopiedBytes && r.Frames != nil {
		p, pool := make(Buffers, 0, len(r.Frames)+2), &framePool{reserved}
		p = append(p, mem.SliceBuffer(front))
		for i := range r.Frames {
			p = append(p, mem.NewBuffer(&r.Frames[i], pool))
		}
		if totals := appendTotals(nil, r); len(totals) > 0 {
			p = append(p, mem.SliceBuffer(totals))
		}
		return p
	}
	if size > MaxCopiedBytes && len(r.Records) == 1 { // the store's cache may share the record
		record := r.Records[0]
		front = binary.AppendUvarint(append(front, tagRangeRecord), uint64(len(record)))
		return Buffers{mem.SliceBuffer(front), mem.NewBuffer((*[]byte)(&record), reserved), mem.SliceBuffer(appendTotals(nil, r))}
	}
	fill := func(b []byte) []byte { return appendTotals(appendRecords(append(b, front...), r), r) }
	if reserved != nil {
		b := fill(make([]byte, 0, size))
		return Buffers{mem.NewBuffer(&b, reserved)}
	}
	return Pooled(size, fill)
}

// framePool returns frames to the store after they were sent. Nothing else
// refers to them.
type framePool struct {
	reserved mem.BufferPool // gets each frame first; may be nil
}

func (*framePool) Get(size int) *[]byte { b := make([]byte, size); return &b }

func (p *framePool) Put(b *[]byte) {
	if p.reserved != nil {
		p.reserved.Put(b)
	}
	kv.ReleaseFrame(b)
}

// Pooled fills a buffer of at most size bytes, which returns to the pool
// after sending.
func Pooled(size int, fill func([]byte) []byte) Buffers {
	b := buffers.Get(size)
	*b = fill((*b)[:0])
	return Buffers{mem.NewBuffer(b, &buffers)}
}

// RecordsSize is the size of what appendRecords and appendTotals append.
func RecordsSize(r kv.Result) int {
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
