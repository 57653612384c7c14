// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"fmt"
	"math/rand/v2"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/test/support/unraced"
)

// randomRead returns a read of one of few ranges, with any options.
func randomRead(r *rand.Rand, newest int64) *pb.RangeRequest {
	keys := []struct{ key, end string }{
		{"a1", ""}, {"a2", ""}, {"a", "b"}, {"a2", "b1"}, {"b", "\x00"}, {"\x00", "\x00"}, {"none", ""}, {"b", "a"},
	}
	at := keys[r.IntN(len(keys))]
	q := &pb.RangeRequest{Key: []byte(at.key), RangeEnd: []byte(at.end), Serializable: true}
	sometimes := func(set func()) {
		if r.IntN(4) == 0 {
			set()
		}
	}
	sometimes(func() { q.Limit = r.Int64N(6) })
	sometimes(func() { q.KeysOnly = true })
	sometimes(func() { q.CountOnly = true })
	sometimes(func() { q.SortTarget = pb.RangeRequest_SortTarget(r.IntN(5)) })
	sometimes(func() { q.SortOrder = pb.RangeRequest_SortOrder(r.IntN(3)) })
	for _, bound := range []*int64{&q.MinModRevision, &q.MaxModRevision, &q.MinCreateRevision, &q.MaxCreateRevision} {
		if r.IntN(12) == 0 {
			*bound = 1 + r.Int64N(newest)
		}
	}
	return q
}

// randomWrite writes one or more keys, so that values repeat and sorting has ties.
func randomWrite(r *rand.Rand, lease int64) *pb.TxnRequest {
	t := new(pb.TxnRequest)
	for _, prefix := range []string{"a", "b"}[r.IntN(2):] {
		key := fmt.Appendf(nil, "%s%d", prefix, r.IntN(5))
		op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: []byte("xyz"[:r.IntN(4)]), Lease: lease * r.Int64N(2)}}}
		if r.IntN(4) == 0 {
			op = &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}
		}
		t.Success = append(t.Success, op)
	}
	return t
}

// Every response is the member's at the revision of its header, and no response is older
// than one before it.
func TestRangeCopy_RespondsAsTheMember(t *testing.T) {
	unraced.Skip(t, "a long sequential sweep")
	for _, namespace := range []string{"", "tenants/a"} {
		t.Run("namespace "+namespace, func(t *testing.T) {
			m := startMember(t)
			p := startReading(t, m, Options{Namespace: namespace})
			direct := pb.NewKVClient(startProxy(t, m.direct, Options{Namespace: namespace})) // reads of the past are never cached
			lease, err := pb.NewLeaseClient(startProxy(t, m.direct, Options{Namespace: namespace})).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 1000})
			if err != nil {
				t.Fatal(err)
			}
			r := rand.New(rand.NewPCG(1, 2))
			newest := m.put(t, "other", "")
			for i := range 1500 {
				if r.IntN(4) == 0 {
					kv := direct
					if r.IntN(2) == 0 {
						kv = p.KVClient
					}
					written, err := kv.Txn(t.Context(), randomWrite(r, lease.ID))
					if err != nil {
						t.Fatal(err)
					}
					if kv == p.KVClient {
						newest = written.Header.Revision
					}
				}
				q := randomRead(r, newest)
				got := p.get(q)
				if got.Header.Revision < newest {
					t.Fatalf("read %d: %v was answered at revision %d after %d", i, q, got.Header.Revision, newest)
				}
				newest = got.Header.Revision
				past := proto.CloneOf(q)
				past.Revision = newest
				want, err := direct.Range(t.Context(), past)
				if err != nil {
					t.Fatal(err)
				}
				want.Header.Revision = newest
				if !proto.Equal(got, want) {
					t.Fatalf("read %d: %v\ngot  %v\nwant %v", i, q, got, want)
				}
			}
			if p.cached.Load() == 0 {
				t.Error("no read was answered by the proxy")
			}
			t.Logf("%d reads were answered by the proxy", p.cached.Load())
		})
	}
}

func FuzzRecords_ApplyAnyEvent(f *testing.F) {
	kv := []byte("\x0a\x01k\x10\x02\x18\x03\x20\x02\x2a\x01v")
	f.Add(kv, protowire.AppendBytes(protowire.AppendTag(nil, eventKV, protowire.BytesType), kv))
	f.Add(kv, protowire.AppendBytes([]byte{8, 1, 0x12}, kv))
	f.Add([]byte{0xff}, []byte{})
	f.Fuzz(func(t *testing.T, kv, event []byte) {
		all, err := parseRecords(protowire.AppendBytes(protowire.AppendTag(nil, rangeKVs, protowire.BytesType), kv))
		if err != nil {
			return
		}
		before := all.size()
		all, grown, err := all.apply(event)
		if err == nil && all.size() != before+grown {
			t.Errorf("the records grew from %d to %d bytes, not by %d", before, all.size(), grown)
		}
	})
}
