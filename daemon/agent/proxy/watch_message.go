// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/protofield"
)

// Field numbers of WatchResponse, mvccpb.Event and KeyValue.
const (
	watchHeader          = 1
	watchID              = 2
	watchCreated         = 3
	watchCanceled        = 4
	watchCompactRevision = 5
	watchCancelReason    = 6
	watchFragment        = 7
	watchEvents          = 11

	eventType = 1
	eventKV   = 2

	kvKey            = 1
	kvCreateRevision = 2
	kvModRevision    = 3
	kvVersion        = 4
	kvValue          = 5
	kvLease          = 6
)

// allWatchers is the watch ID in responses that belong to no watcher or to all.
const allWatchers = -1

// watchResponse is a WatchResponse of the member. Its header and events keep
// their encoding, so that many watchers can be sent the same bytes.
type watchResponse struct {
	header          []byte // the whole field
	cluster         uint64 // of the header
	revision        int64  // of the header
	id              int64
	created         bool
	canceled        bool
	compactRevision int64
	cancelReason    string

	events []watchedEvent
	fields []byte // the fields of all events, one after the other
}

// watchedEvent is an event's place in a response.
type watchedEvent struct {
	revision int64
	end      int // in the response's fields
}

var errMalformed = errors.New("proxy: the member sent a malformed watch response")

func parseWatchResponse(b []byte) (*watchResponse, error) {
	r := new(watchResponse)
	for f, err := range protofield.All(b) {
		switch f.Number {
		case watchHeader:
			var header pb.ResponseHeader
			err = proto.Unmarshal(f.Bytes, &header)
			r.cluster, r.revision = header.ClusterId, header.Revision
			r.header = bytes.Clone(f.Encoded) // the response outlives b
		case watchID:
			r.id = int64(f.Integer)
		case watchCreated:
			r.created = f.Integer != 0
		case watchCanceled:
			r.canceled = f.Integer != 0
		case watchCompactRevision:
			r.compactRevision = int64(f.Integer)
		case watchCancelReason:
			r.cancelReason = string(f.Bytes)
		case watchEvents:
			r.fields = append(r.fields, f.Encoded...)
			e := watchedEvent{end: len(r.fields)}
			e.revision, err = eventRevision(f.Bytes)
			r.events = append(r.events, e)
		}
		if err != nil {
			return nil, errMalformed
		}
	}
	return r, nil
}

// eventRevision returns the revision of an encoded mvccpb.Event.
func eventRevision(event []byte) (int64, error) {
	kv, err := protofield.Find(event, eventKV)
	if err != nil {
		return 0, err
	}
	revision, err := protofield.Find(kv.Bytes, kvModRevision)
	return int64(revision.Integer), err
}

// headerOnly returns a response with the same header and nothing else.
func (r *watchResponse) headerOnly() *watchResponse {
	return &watchResponse{header: r.header, cluster: r.cluster, revision: r.revision}
}

// lastRevision is that of the last event, or 0.
func (r *watchResponse) lastRevision() int64 {
	if len(r.events) == 0 {
		return 0
	}
	return r.events[len(r.events)-1].revision
}

// event returns an encoded mvccpb.Event.
func (r *watchResponse) event(i int) []byte {
	f, _ := protofield.First(r.fields[r.start(i):]) // parseWatchResponse has checked it
	return f.Bytes
}

// size is about the memory that the response takes.
func (r *watchResponse) size() int {
	const fixed = 200
	return fixed + len(r.header) + len(r.fields) + 16*len(r.events)
}

// since returns the index of the first event at or after a revision.
func (r *watchResponse) since(revision int64) int {
	i, _ := slices.BinarySearchFunc(r.events, revision, func(e watchedEvent, revision int64) int { return cmp.Compare(e.revision, revision) })
	return i
}

// start returns where the field of an event begins.
func (r *watchResponse) start(event int) int {
	if event == 0 {
		return 0
	}
	return r.events[event-1].end
}

// encode returns the response for a watcher of this proxy, with some of the
// events. fragment says that more events of the last revision follow.
func (r *watchResponse) encode(id int64, events []byte, fragment bool) *message {
	head := make([]byte, 0, len(r.header)+len(r.cancelReason)+48)
	head = append(head, r.header...)
	number := func(field protowire.Number, value uint64) {
		if value != 0 {
			head = protowire.AppendVarint(protowire.AppendTag(head, field, protowire.VarintType), value)
		}
	}
	number(watchID, uint64(id))
	number(watchCreated, protowire.EncodeBool(r.created))
	number(watchCanceled, protowire.EncodeBool(r.canceled))
	number(watchCompactRevision, uint64(r.compactRevision))
	if r.cancelReason != "" {
		head = protowire.AppendString(protowire.AppendTag(head, watchCancelReason, protowire.BytesType), r.cancelReason)
	}
	number(watchFragment, protowire.EncodeBool(fragment))
	if len(events) == 0 {
		return messageOf(head)
	}
	return &message{mem.BufferSlice{mem.SliceBuffer(head), mem.SliceBuffer(events)}}
}

// maxFragmentBytes is the size at which a response for a watcher that accepts
// fragments is split: that of a member with default settings.
const maxFragmentBytes = 1536<<10 + 512<<10

// fragments calls send with the events from the index first on, in pieces below the limit.
// An event that exceeds the limit is a piece of its own.
func (r *watchResponse) fragments(first, limit int, send func(events []byte, more bool) error) error {
	for first < len(r.events) {
		begin, next := r.start(first), first+1
		for next < len(r.events) && r.events[next].end-begin < limit {
			next++
		}
		if err := send(r.fields[begin:r.start(next)], next < len(r.events)); err != nil {
			return err
		}
		first = next
	}
	return nil
}

func (p *Proxy) receiveWatch(up grpc.ClientStream) (*watchResponse, error) {
	m := new(message)
	if err := up.RecvMsg(m); err != nil {
		return nil, err
	}
	m, err := p.namespace.response(pb.Watch_Watch_FullMethodName, m)
	if err != nil {
		return nil, err
	}
	defer m.free()
	return parseWatchResponse(m.data.Materialize())
}

func createRequest(r *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
}

func cancelRequest(id int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}
}

func progressRequest() *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
}
