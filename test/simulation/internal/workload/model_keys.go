// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"sort"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// span is a key, or a range of keys, as in etcd's requests.
type span struct{ key, end []byte }

var allKeys = span{[]byte{0}, []byte{0}}

func (s span) open() bool { return len(s.end) == 1 && s.end[0] == 0 }

func (s span) contains(key []byte) bool {
	if len(s.end) == 0 {
		return bytes.Equal(key, s.key)
	}
	return bytes.Compare(key, s.key) >= 0 && (s.open() || bytes.Compare(key, s.end) < 0)
}

// keyHistory is all versions of a key, oldest first. A deletion has version 0.
type keyHistory struct {
	key      []byte
	versions []*mvccpb.KeyValue
}

// at returns nil if the key does not exist at the revision.
func (h *keyHistory) at(revision int64) *mvccpb.KeyValue {
	i := sort.Search(len(h.versions), func(i int) bool { return h.versions[i].ModRevision > revision })
	if i == 0 || h.versions[i-1].Version == 0 {
		return nil
	}
	return h.versions[i-1]
}

// change is what one revision did.
type change struct {
	kvs     []*mvccpb.KeyValue
	user    string
	issuer  string
	expired bool
}

// keyspace is the keys at all revisions. What it returns never changes.
type keyspace struct {
	keys    []*keyHistory // sorted
	changes []change      // by revision
}

func (k *keyspace) revision() int64 { return int64(len(k.changes) - 1) }

func (k *keyspace) search(key []byte) (int, bool) {
	return slices.BinarySearchFunc(k.keys, key, func(h *keyHistory, key []byte) int { return bytes.Compare(h.key, key) })
}

func (k *keyspace) get(key []byte, revision int64) *mvccpb.KeyValue {
	if i, found := k.search(key); found {
		return k.keys[i].at(revision)
	}
	return nil
}

func (k *keyspace) list(s span, revision int64) (kvs []*mvccpb.KeyValue) {
	for i, _ := k.search(s.key); i < len(k.keys) && s.contains(k.keys[i].key); i++ {
		if kv := k.keys[i].at(revision); kv != nil {
			kvs = append(kvs, kv)
		}
	}
	return kvs
}

func (k *keyspace) attached(lease, revision int64) (keys [][]byte) {
	for _, h := range k.keys {
		if kv := h.at(revision); kv != nil && kv.Lease == lease {
			keys = append(keys, kv.Key)
		}
	}
	return keys
}

// store adds a version, and its revision if that is new. A second change of a key in
// one revision replaces the first.
func (k *keyspace) store(kv *mvccpb.KeyValue) {
	if kv.ModRevision > k.revision() {
		k.changes = append(k.changes, change{})
	}
	i, found := k.search(kv.Key)
	if !found {
		k.keys = slices.Insert(k.keys, i, &keyHistory{key: kv.Key})
	}
	h, c := k.keys[i], &k.changes[kv.ModRevision]
	if last := len(h.versions) - 1; last >= 0 && h.versions[last].ModRevision == kv.ModRevision {
		c.kvs[slices.Index(c.kvs, h.versions[last])], h.versions[last] = kv, kv
		return
	}
	h.versions, c.kvs = append(h.versions, kv), append(c.kvs, kv)
}

// read executes a valid range request on the state at a revision.
func (k *keyspace) read(r *pb.RangeRequest, revision int64) *pb.RangeResponse {
	out := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: revision}}
	if r.Revision > 0 {
		revision = r.Revision
	}
	kvs := k.list(span{r.Key, r.RangeEnd}, revision)
	out.Count = int64(len(kvs))
	if r.CountOnly {
		return out
	}
	within := func(n, low, high int64) bool { return n >= low && (high == 0 || n <= high) }
	kvs = slices.DeleteFunc(kvs, func(kv *mvccpb.KeyValue) bool {
		return !within(kv.ModRevision, r.MinModRevision, r.MaxModRevision) ||
			!within(kv.CreateRevision, r.MinCreateRevision, r.MaxCreateRevision)
	})
	if r.Limit > 0 && r.SortOrder == pb.RangeRequest_NONE && !filtered(r) {
		kvs = kvs[:min(int64(len(kvs)), r.Limit+1)] // etcd cuts before it sorts
	}
	slices.SortStableFunc(kvs, func(a, b *mvccpb.KeyValue) int {
		if r.SortOrder == pb.RangeRequest_DESCEND {
			a, b = b, a
		}
		return order(r.SortTarget, a, b)
	})
	if r.Limit > 0 && int64(len(kvs)) > r.Limit {
		kvs, out.More = kvs[:r.Limit], true
	}
	for i := 0; r.KeysOnly && i < len(kvs); i++ {
		kv := kvs[i]
		kvs[i] = &mvccpb.KeyValue{Key: kv.Key, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease}
	}
	out.Kvs = kvs
	return out
}

func filtered(r *pb.RangeRequest) bool {
	return r.MinModRevision|r.MaxModRevision|r.MinCreateRevision|r.MaxCreateRevision != 0
}

func order(target pb.RangeRequest_SortTarget, a, b *mvccpb.KeyValue) int {
	switch target {
	case pb.RangeRequest_VERSION:
		return cmp.Compare(a.Version, b.Version)
	case pb.RangeRequest_CREATE:
		return cmp.Compare(a.CreateRevision, b.CreateRevision)
	case pb.RangeRequest_MOD:
		return cmp.Compare(a.ModRevision, b.ModRevision)
	case pb.RangeRequest_VALUE:
		return bytes.Compare(a.Value, b.Value)
	}
	return bytes.Compare(a.Key, b.Key)
}

// holds evaluates a compare at a revision.
func (k *keyspace) holds(c *pb.Compare, revision int64) bool {
	kvs := k.list(span{c.Key, c.RangeEnd}, revision)
	if len(kvs) == 0 {
		return c.Target != pb.Compare_VALUE && satisfies(c, new(mvccpb.KeyValue))
	}
	return !slices.ContainsFunc(kvs, func(kv *mvccpb.KeyValue) bool { return !satisfies(c, kv) })
}

func satisfies(c *pb.Compare, kv *mvccpb.KeyValue) bool {
	sign := [...]int{
		pb.Compare_VERSION: cmp.Compare(kv.Version, c.GetVersion()),
		pb.Compare_CREATE:  cmp.Compare(kv.CreateRevision, c.GetCreateRevision()),
		pb.Compare_MOD:     cmp.Compare(kv.ModRevision, c.GetModRevision()),
		pb.Compare_VALUE:   bytes.Compare(kv.Value, c.GetValue()),
		pb.Compare_LEASE:   cmp.Compare(kv.Lease, c.GetLease()),
	}[c.Target]
	return [...]bool{
		pb.Compare_EQUAL: sign == 0, pb.Compare_GREATER: sign > 0, pb.Compare_LESS: sign < 0, pb.Compare_NOT_EQUAL: sign != 0,
	}[c.Result]
}

// hash is etcd's HashKV up to a revision. Of the compacted versions it covers those
// that are current at the revision keep.
func (k *keyspace) hash(revision, compacted, keep int64) uint32 {
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	b := []byte("key")
	for main := int64(2); main <= revision; main++ {
		for sub, kv := range k.changes[main].kvs {
			if main <= compacted && k.get(kv.Key, keep) != kv {
				continue
			}
			b = binary.BigEndian.AppendUint64(append(binary.BigEndian.AppendUint64(b, uint64(main)), '_'), uint64(sub))
			if kv.Version == 0 {
				b, kv = append(b, 't'), &mvccpb.KeyValue{Key: kv.Key}
			}
			b, _ = proto.MarshalOptions{}.MarshalAppend(b, kv) // it has no field that can fail
			sum.Write(b)
			b = b[:0]
		}
	}
	sum.Write(b)
	return sum.Sum32()
}
