// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// writeHistory writes keys that sort differently by key, version, creation,
// modification and value. It includes a lease, a deletion and a compaction.
func writeHistory(s *server) {
	s.send(&pb.LeaseGrantRequest{ID: 7, TTL: 1000})
	s.send(
		put("b", "6"), put("a", "9"), put("c", "5"), put("a/1", "4"), put("a/2", "8"), // revisions 2 to 6
		put("c", "1"), put("c", "2"), put("a", "3"), del("b", ""), // 7 to 10
		&pb.PutRequest{Key: []byte("a/1"), Value: []byte("7"), Lease: 7}, put("b", "0"), // 11 and 12
		&pb.TxnRequest{Success: []*pb.RequestOp{opPut("d", "4"), opPut("a\x00", "4"), opDelete("c", "")}}, // 13
		put("\xff\xff", "\xff"), put("e", ""), put("c", "5"), // 14 to 16
		&pb.CompactionRequest{Revision: 8, Physical: true},
		allKeys(),
	)
}

type keyRange struct{ key, end string }

var keyRanges = []keyRange{
	{"a", ""}, {"b", ""}, {"none", ""}, {"a", "b"}, {"a/", "a0"}, {"a", "a"}, {"b", "a"}, {"b", "\x00"},
	{"\x00", "\x00"}, {"\x00", ""}, {"\x00", "b"}, {"", ""}, {"", "b"}, {"", "\x00"}, {"\xff", "\x00"}, {"a", "\xff\xff"}, {"a", "\x00\x00"},
}

// rangeOptions change a request. The tests send each one alone and with every other
// one.
var rangeOptions = map[string]func(*pb.RangeRequest){
	"":                func(*pb.RangeRequest) {},
	"limit 1":         func(r *pb.RangeRequest) { r.Limit = 1 },
	"limit 3":         func(r *pb.RangeRequest) { r.Limit = 3 },
	"exact limit":     func(r *pb.RangeRequest) { r.Limit = 8 },
	"negative limit":  func(r *pb.RangeRequest) { r.Limit = -1 },
	"keys only":       func(r *pb.RangeRequest) { r.KeysOnly = true },
	"count only":      func(r *pb.RangeRequest) { r.CountOnly = true },
	"serializable":    func(r *pb.RangeRequest) { r.Serializable = true },
	"negative":        func(r *pb.RangeRequest) { r.Revision = -5 },
	"first":           func(r *pb.RangeRequest) { r.Revision = 1 },
	"compacted":       func(r *pb.RangeRequest) { r.Revision = 7 },
	"oldest":          func(r *pb.RangeRequest) { r.Revision = 8 },
	"with a deletion": func(r *pb.RangeRequest) { r.Revision = 10 },
	"past":            func(r *pb.RangeRequest) { r.Revision = 12 },
	"current":         func(r *pb.RangeRequest) { r.Revision = 16 },
	"future":          func(r *pb.RangeRequest) { r.Revision = 17 },
	"min mod":         func(r *pb.RangeRequest) { r.MinModRevision = 11 },
	"max mod":         func(r *pb.RangeRequest) { r.MaxModRevision = 12 },
	"min create":      func(r *pb.RangeRequest) { r.MinCreateRevision = 6 },
	"max create":      func(r *pb.RangeRequest) { r.MaxCreateRevision = 12 },
	"no such mod":     func(r *pb.RangeRequest) { r.MinModRevision, r.MaxModRevision = 9, 8 },
	"negative mod":    func(r *pb.RangeRequest) { r.MinModRevision, r.MaxModRevision = -1, -1 },
	"descending":      func(r *pb.RangeRequest) { r.SortOrder = pb.RangeRequest_DESCEND },
	"by value":        func(r *pb.RangeRequest) { r.SortTarget = pb.RangeRequest_VALUE },
	"newest first":    func(r *pb.RangeRequest) { r.SortOrder, r.SortTarget = pb.RangeRequest_DESCEND, pb.RangeRequest_MOD },
}

// optionPairs returns the requests for a key range with every pair of options, in a
// fixed order.
func optionPairs(w keyRange) []proto.Message {
	var all []proto.Message
	names := sortedKeys(rangeOptions)
	for i, first := range names {
		for _, second := range names[i:] {
			r := get(w.key, w.end)
			rangeOptions[first](r)
			rangeOptions[second](r)
			all = append(all, r)
		}
	}
	return all
}

func TestRange_EveryPairOfOptions(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), func(s *server) {
		writeHistory(s)
		for _, w := range keyRanges {
			s.send(optionPairs(w)...)
		}
	})
}

// Every sort target with every order, including unknown values, and with the options
// that change what is sorted.
func TestRangeSorted(t *testing.T) {
	compareWithEtcd(t, tenantVariants, func(s *server) {
		writeHistory(s)
		for target := pb.RangeRequest_SortTarget(-1); target <= 5; target++ {
			for order := pb.RangeRequest_SortOrder(-1); order <= 3; order++ {
				for _, w := range []keyRange{{"\x00", "\x00"}, {"a", "c"}, {"a", ""}, {"", ""}} {
					for _, name := range []string{"", "limit 3", "keys only", "count only", "past", "max create"} {
						r := get(w.key, w.end)
						rangeOptions[name](r)
						r.SortTarget, r.SortOrder = target, order
						s.send(r)
					}
				}
			}
		}
	})
}

// An empty store has revision 1.
func TestRange_EmptyStore(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), func(s *server) {
		for _, w := range keyRanges {
			for _, name := range sortedKeys(rangeOptions) {
				r := get(w.key, w.end)
				rangeOptions[name](r)
				s.send(r)
			}
		}
	})
}

// More keys than a server reads at once.
func TestRangeOfManyKeys(t *testing.T) {
	compareWithEtcd(t, []variant{cleatSocket}, func(s *server) {
		for i := range 30 {
			s.send(put100(i))
		}
		for _, limit := range []int64{0, 1, 99, 2999, 3000, 3001} {
			for _, name := range []string{"", "keys only", "count only", "past", "min mod", "descending"} {
				r := get("k", "l")
				rangeOptions[name](r)
				r.Limit = limit
				s.send(r)
			}
		}
	})
}

// put100 puts a hundred keys in one transaction.
func put100(n int) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for i := range 100 {
		r.Success = append(r.Success, opPut(fmt.Sprintf("k%02d%02d", n, i), fmt.Sprint(i)))
	}
	return r
}

func put(key, value string) *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(key), Value: []byte(value)}
}

func del(key, end string) *pb.DeleteRangeRequest {
	return &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
}

func get(key, end string) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
}

func allKeys() proto.Message { return get("\x00", "\x00") }

func TestPut(t *testing.T) { compareWithEtcd(t, tenantVariants, puts) }

func puts(s *server) {
	s.send(allKeys())
	s.send(
		put("a", "1"), put("a", "2"), put("b", ""), put("a\x00", "zero"), put("\xff\xff", "\xfe\x00"),
		&pb.PutRequest{Key: []byte("c")},
		&pb.PutRequest{Key: []byte("a"), Value: []byte("3"), PrevKv: true},
		&pb.PutRequest{Key: []byte("d"), Value: []byte("new"), PrevKv: true},
		&pb.PutRequest{Key: []byte("b"), Value: []byte("x"), PrevKv: true},
		allKeys(),
		// A deleted key starts again at version 1.
		del("a", ""), put("a", "again"), get("a", ""),
	)
}

func TestPutWithALease(t *testing.T) { compareWithEtcd(t, sampled(tenantVariants), leasedPuts) }

func leasedPuts(s *server) {
	s.send(
		&pb.LeaseGrantRequest{ID: 7, TTL: 1000}, &pb.LeaseGrantRequest{ID: 8, TTL: 1000},
		&pb.PutRequest{Key: []byte("a"), Value: []byte("1"), Lease: 7},
		&pb.PutRequest{Key: []byte("b"), Value: []byte("1"), Lease: 99},
		&pb.PutRequest{Key: []byte("b"), Value: []byte("1"), Lease: -1},
		allKeys(),
		&pb.PutRequest{Key: []byte("a"), Value: []byte("2"), IgnoreLease: true, PrevKv: true},
		&pb.PutRequest{Key: []byte("a"), Value: []byte("3"), Lease: 8, PrevKv: true},
		&pb.LeaseTimeToLiveRequest{ID: 7, Keys: true}, &pb.LeaseTimeToLiveRequest{ID: 8, Keys: true},
		put("a", "4"),
		&pb.LeaseTimeToLiveRequest{ID: 8, Keys: true},
		allKeys(),
	)
}

func TestPutIsRefused(t *testing.T) { compareWithEtcd(t, sampled(tenantVariants), refusedPuts) }

func refusedPuts(s *server) {
	s.send(put("a", "1"), &pb.LeaseGrantRequest{ID: 7, TTL: 1000})
	s.send(
		&pb.PutRequest{}, &pb.PutRequest{Value: []byte("x")},
		&pb.PutRequest{Key: []byte("a"), Value: []byte("x"), IgnoreValue: true},
		&pb.PutRequest{Key: []byte("a"), Lease: 7, IgnoreLease: true},
		&pb.PutRequest{Key: []byte("none"), IgnoreValue: true},
		&pb.PutRequest{Key: []byte("none"), Value: []byte("x"), IgnoreLease: true},
		&pb.PutRequest{Key: []byte("none"), IgnoreValue: true, IgnoreLease: true},
		&pb.PutRequest{Key: []byte("none"), IgnoreValue: true, Lease: 99},
		&pb.PutRequest{Value: []byte("x"), IgnoreValue: true, Lease: 7, IgnoreLease: true},
		&pb.PutRequest{Key: []byte("a"), Value: []byte("x"), IgnoreValue: true, Lease: 7, IgnoreLease: true},
		&pb.PutRequest{Key: []byte("a"), IgnoreValue: true, Lease: 99},
		allKeys(),
		&pb.PutRequest{Key: []byte("a"), IgnoreValue: true, Lease: 7, PrevKv: true},
		&pb.PutRequest{Key: []byte("a"), IgnoreValue: true, IgnoreLease: true, PrevKv: true},
		&pb.PutRequest{Key: []byte("a"), IgnoreValue: true, PrevKv: true},
		allKeys(),
	)
}

func TestDeleteRange(t *testing.T) { compareWithEtcd(t, tenantVariants, deletions) }

func deletions(s *server) {
	fill := func() {
		for _, key := range []string{"a", "a\x00", "ab", "b", "c", "d", "\xff"} {
			s.send(put(key, "value of "+key))
		}
	}
	fill()
	s.send(
		&pb.DeleteRangeRequest{}, del("", "b"), del("", "\x00"),
		del("none", ""), del("x", "y"), del("b", "a"), del("b", "b"), del("b", "\x00\x00"),
		allKeys(),
		&pb.DeleteRangeRequest{Key: []byte("a"), PrevKv: true},
		&pb.DeleteRangeRequest{Key: []byte("a"), PrevKv: true},
		&pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("c"), PrevKv: true},
		del("d", "\x00"),
		allKeys(),
	)
	fill()
	s.send(del("\x00", "\x00"), del("\x00", "\x00"), allKeys())
	s.send(&pb.RangeRequest{Key: []byte("\x00"), RangeEnd: []byte("\x00"), Revision: 8})
}

// sendStream records the merged response of a range stream and the size of its first
// chunk. The sizes of the other chunks are up to the server.
func (s *server) sendStream(r *pb.RangeRequest) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	stream, err := pb.NewKVClient(s.conn).RangeStream(s.withToken(ctx), s.shiftRevisions(r).(*pb.RangeRequest))
	if err != nil {
		s.Fatal(err)
	}
	merged, chunks := &pb.RangeResponse{}, 0
	var first string
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			s.record("stream "+describe(r), first+outcome(r, merged, nil))
			return
		}
		if err != nil {
			s.record("stream "+describe(r), first+errorText(err))
			return
		}
		if merged.Header != nil || merged.Count != 0 || merged.More {
			s.Errorf("%s: stream %s: chunk %d has the header or count that belongs to the last one", s.name, describe(r), chunks-1)
		}
		chunks++
		if chunks == 1 {
			first = fmt.Sprintf("first %d keys; ", len(m.RangeResponse.Kvs))
		}
		proto.Merge(merged, m.RangeResponse)
	}
}

func TestRangeStream_EveryPairOfOptions(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), func(s *server) {
		writeHistory(s)
		for _, w := range keyRanges {
			for _, m := range optionPairs(w) {
				r := m.(*pb.RangeRequest)
				if r.Limit > 0 && r.SortTarget != pb.RangeRequest_KEY && r.SortOrder == pb.RangeRequest_NONE {
					continue
				}
				s.sendStream(r)
			}
		}
		s.expectDifference("sorted range stream", func() {
			s.sendStream(&pb.RangeRequest{Key: []byte("\x00"), RangeEnd: []byte("\x00"), SortTarget: pb.RangeRequest_VALUE, Limit: 8})
		})
	})
}

// More keys than fit in the first chunk, and values that need chunks of their own.
func TestRangeStreamOfManyKeys(t *testing.T) {
	compareWithEtcd(t, tenantVariants, func(s *server) {
		for i := range 20 {
			s.send(put100(i))
		}
		large := make([]byte, 300<<10)
		for i := range 12 {
			s.send(&pb.PutRequest{Key: fmt.Appendf(nil, "m%02d", i), Value: large[i:]})
		}
		s.expectDifference("sorted range stream", func() {
			s.sendStream(&pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), SortTarget: pb.RangeRequest_VALUE})
		})
		for _, w := range []keyRange{{"k", "l"}, {"m", "n"}, {"\x00", "\x00"}, {"k05", "k06"}} {
			for _, limit := range []int64{0, 1, 9, 10, 11, 99, 1999, 2000, 2001} {
				for _, name := range []string{"", "keys only", "count only", "past", "serializable"} {
					r := get(w.key, w.end)
					rangeOptions[name](r)
					r.Limit = limit
					s.sendStream(r)
				}
			}
		}
	})
}

func TestCompact(t *testing.T) { compareWithEtcd(t, tenantVariants, compactions) }

func compactions(s *server) {
	for _, revision := range []int64{-1, 0, 2, 1, 1} {
		s.send(&pb.CompactionRequest{Revision: revision})
	}
	for _, key := range []string{"a", "b", "a", "c", "b", "a"} { // up to revision 7
		s.send(put(key, "of "+key))
	}
	s.send(del("b", ""), put("b", "back"), del("c", "")) // up to revision 10
	for _, r := range []*pb.CompactionRequest{
		{Revision: 4}, {Revision: 4}, {Revision: 3}, {Revision: 0}, {Revision: -7}, {Revision: 11}, {Revision: 11, Physical: true},
		{Revision: 8, Physical: true}, {Revision: 8, Physical: true}, {Revision: 10}, {Revision: 10},
	} {
		s.send(r)
		readEveryRevision(s, 11)
	}
	s.send(put("a", "after"), &pb.CompactionRequest{Revision: 11, Physical: true})
	readEveryRevision(s, 12)
}

// readEveryRevision reads all keys at every revision.
func readEveryRevision(s *server, to int64) {
	for revision := int64(-1); revision <= to; revision++ {
		s.send(&pb.RangeRequest{Key: []byte("\x00"), RangeEnd: []byte("\x00"), Revision: revision})
	}
}

// The hash covers what a compaction leaves in the store, which reads do not show.
func TestCompactHash(t *testing.T) {
	compareWithEtcd(t, []variant{cleatSocket}, func(s *server) {
		s.send(&pb.HashKVRequest{})
		writeHistory(s)
		s.send(txnThen(opPut("g", "1"), opDelete("a", "b"), opPut("h", "2")), del("\x00", "\x00"), put("a", "new"), del("a", ""), put("z", ""))
		hashEveryRevision(s, 8)
		for compacted := int64(9); compacted <= 21; compacted++ {
			s.send(&pb.CompactionRequest{Revision: compacted, Physical: true})
			hashEveryRevision(s, compacted)
			if compacted > 9 {
				s.expectDifference("hash of an older compaction", func() { s.send(&pb.HashKVRequest{Revision: compacted - 1}) })
			}
		}
	})
}

// hashEveryRevision requests the hash of every revision that is not compacted.
func hashEveryRevision(s *server, compacted int64) {
	for at := int64(-1); at <= 22; at++ {
		if at <= 0 || at >= compacted {
			s.send(&pb.HashKVRequest{Revision: at})
		}
	}
}

func TestRange_KeysOnlyHasTheLease(t *testing.T) {
	compareWithEtcd(t, tenantVariants, func(s *server) {
		s.send(&pb.LeaseGrantRequest{ID: 7, TTL: 600}, &pb.PutRequest{Key: []byte("a"), Value: []byte("1"), Lease: 7})
		s.expectDifference("lease in keys only", func() {
			response, err := call(s.withToken(s.Context()), s.conn, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b"), KeysOnly: true})
			if err != nil {
				s.Fatal(err)
			}
			s.record("lease", fmt.Sprint(response.(*pb.RangeResponse).Kvs[0].Lease))
		})
	})
}
