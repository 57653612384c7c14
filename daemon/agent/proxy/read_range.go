// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/protofield"
)

// Field numbers of RangeResponse.
const (
	rangeKVs   = 2
	rangeMore  = 3
	rangeCount = 4
)

// record is a key with its value, as the member has sent it. It is immutable.
type record struct {
	key                  string
	create, mod, version int64
	lease                int64
	value                []byte // in encoded
	encoded              []byte // an mvccpb.KeyValue
}

// recordOverhead is about the memory that a record takes besides its encoding and its
// key.
const recordOverhead = 128

func (r *record) size() int { return recordOverhead + len(r.key) + len(r.encoded) }

// newRecord copies an encoded mvccpb.KeyValue.
func newRecord(kv []byte) (*record, error) {
	r := &record{encoded: bytes.Clone(kv)}
	for f, err := range protofield.All(r.encoded) {
		if err != nil {
			return nil, errMalformed
		}
		switch f.Number {
		case kvKey:
			r.key = string(f.Bytes)
		case kvCreateRevision:
			r.create = int64(f.Integer)
		case kvModRevision:
			r.mod = int64(f.Integer)
		case kvVersion:
			r.version = int64(f.Integer)
		case kvLease:
			r.lease = int64(f.Integer)
		case kvValue:
			r.value = f.Bytes
		}
	}
	return r, nil
}

// withoutValue returns the record as a read of keys only does.
func (r *record) withoutValue() ([]byte, error) {
	return proto.Marshal(&mvccpb.KeyValue{Key: []byte(r.key), CreateRevision: r.create, ModRevision: r.mod, Version: r.version, Lease: r.lease})
}

// records are those of a range, in the order of their keys.
type records []*record

func parseRecords(response []byte) (all records, _ error) {
	for f, err := range protofield.All(response) {
		if f.Number == rangeKVs {
			var r *record
			r, err = newRecord(f.Bytes)
			all = append(all, r)
		}
		if err != nil {
			return nil, errMalformed
		}
	}
	return all, nil
}

func (all records) size() (bytes int) {
	for _, r := range all {
		bytes += r.size()
	}
	return bytes
}

// apply changes the records by an encoded mvccpb.Event, and returns how many bytes they
// have grown.
func (all records) apply(event []byte) (_ records, grown int, err error) {
	kind, _ := protofield.Find(event, eventType) // if the event is malformed, the next call fails too
	kv, err := protofield.Find(event, eventKV)
	if err != nil || kv.Number == 0 {
		return nil, 0, errMalformed
	}
	changed, err := newRecord(kv.Bytes)
	if err != nil {
		return nil, 0, err
	}
	deleted := mvccpb.Event_EventType(kind.Integer) == mvccpb.Event_DELETE
	at, found := slices.BinarySearchFunc(all, changed.key, func(r *record, key string) int { return strings.Compare(r.key, key) })
	if found {
		grown = -all[at].size()
	}
	switch {
	case deleted && !found:
		return all, 0, nil
	case deleted:
		return slices.Delete(all, at, at+1), grown, nil
	case found:
		all[at] = changed
	default:
		all = slices.Insert(all, at, changed)
	}
	return all, grown + changed.size(), nil
}

// servable reports whether the records of a range suffice to respond to a request. The
// member serves reads of past revisions, and two special cases. With a sort target but no
// order, it sorts after it has applied the limit. With keys only, sorted by value, it
// includes their leases.
func servable(r *pb.RangeRequest) bool {
	_, knownOrder := pb.RangeRequest_SortOrder_name[int32(r.SortOrder)]
	_, knownTarget := pb.RangeRequest_SortTarget_name[int32(r.SortTarget)]
	byKey := r.SortTarget == pb.RangeRequest_KEY
	return r.Serializable && r.Revision == 0 && r.Limit >= 0 && len(r.Key) > 0 && knownOrder && knownTarget &&
		(byKey || r.SortOrder != pb.RangeRequest_NONE || r.Limit == 0) &&
		(!r.KeysOnly || r.SortTarget != pb.RangeRequest_VALUE) &&
		len(r.ProtoReflect().GetUnknown()) == 0
}

// respond returns the response to a request for which servable is true.
func (all records) respond(r *pb.RangeRequest, header *pb.ResponseHeader) (*message, error) {
	count, more := len(all), false
	if r.CountOnly {
		all = nil
	} else {
		all = all.selected(r)
		if r.Limit > 0 && int64(len(all)) > r.Limit {
			all, more = all[:r.Limit], true
		}
	}
	head, err := proto.Marshal(header)
	if err != nil {
		return nil, err
	}
	size := maxHeaderBytes + 16 // the count and more
	for _, found := range all {
		size += len(found.encoded) + 1 + protowire.SizeVarint(uint64(len(found.encoded)))
	}
	pool := mem.DefaultBufferPool()
	buffer := pool.Get(size)
	b := protowire.AppendBytes(protowire.AppendTag((*buffer)[:0], headerField, protowire.BytesType), head)
	for _, found := range all {
		kv := found.encoded
		if r.KeysOnly {
			kv, err = found.withoutValue()
			if err != nil {
				return nil, err
			}
		}
		b = protowire.AppendBytes(protowire.AppendTag(b, rangeKVs, protowire.BytesType), kv)
	}
	if more {
		b = protowire.AppendVarint(protowire.AppendTag(b, rangeMore, protowire.VarintType), 1)
	}
	if count > 0 {
		b = protowire.AppendVarint(protowire.AppendTag(b, rangeCount, protowire.VarintType), uint64(count))
	}
	*buffer = b
	return &message{mem.BufferSlice{mem.NewBuffer(buffer, pool)}}, nil
}

// selected returns the records that match the revisions of a request, in its order.
// It does not change the receiver.
func (all records) selected(r *pb.RangeRequest) records {
	if r.MinModRevision != 0 || r.MaxModRevision != 0 || r.MinCreateRevision != 0 || r.MaxCreateRevision != 0 {
		all = slices.DeleteFunc(slices.Clone(all), func(found *record) bool {
			return !within(found.mod, r.MinModRevision, r.MaxModRevision) || !within(found.create, r.MinCreateRevision, r.MaxCreateRevision)
		})
	}
	descending := r.SortOrder == pb.RangeRequest_DESCEND
	if r.SortTarget == pb.RangeRequest_KEY && !descending {
		return all
	}
	order := 1
	if descending {
		order = -1
	}
	all = slices.Clone(all)
	slices.SortStableFunc(all, func(a, b *record) int { return order * a.compare(b, r.SortTarget) })
	return all
}

// within reports whether a revision is between two bounds. A bound of 0 means no limit.
func within(revision, lowest, highest int64) bool {
	return (lowest == 0 || revision >= lowest) && (highest == 0 || revision <= highest)
}

func (r *record) compare(other *record, target pb.RangeRequest_SortTarget) int {
	switch target {
	case pb.RangeRequest_VERSION:
		return cmp.Compare(r.version, other.version)
	case pb.RangeRequest_CREATE:
		return cmp.Compare(r.create, other.create)
	case pb.RangeRequest_MOD:
		return cmp.Compare(r.mod, other.mod)
	case pb.RangeRequest_VALUE:
		return bytes.Compare(r.value, other.value)
	}
	return strings.Compare(r.key, other.key)
}
