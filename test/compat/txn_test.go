// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

func opPut(key, value string) *pb.RequestOp { return op(put(key, value)) }

func opDelete(key, end string) *pb.RequestOp { return op(del(key, end)) }

func opGet(key, end string) *pb.RequestOp { return op(get(key, end)) }

// op returns a request as an operation of a transaction, or an empty operation for
// nil.
func op(r any) *pb.RequestOp {
	switch r := r.(type) {
	case *pb.PutRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	case *pb.DeleteRangeRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
	case *pb.RangeRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
	case *pb.TxnRequest:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
	}
	return &pb.RequestOp{}
}

// txnThen returns a transaction without a comparison.
func txnThen(ops ...*pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Success: ops} }

// txnElse returns a transaction whose comparison fails.
func txnElse(ops ...*pb.RequestOp) *pb.TxnRequest {
	return &pb.TxnRequest{
		Compare: []*pb.Compare{comparing("none", "", pb.Compare_VERSION, pb.Compare_GREATER, 0)},
		Failure: ops,
	}
}

func TestTxnOps(t *testing.T) { compareWithEtcd(t, tenantVariants, operations) }

func operations(s *server) {
	writeHistory(s)
	s.send(
		txnThen(), txnElse(), txnElse(opPut("f", "1")),
		txnThen(opGet("a", "b"), opGet("\x00", "\x00")),
		// An operation sees the changes of earlier ones.
		txnThen(opGet("n", ""), opPut("n", "1"), opGet("n", ""), opDelete("m", ""), opGet("a", "\x00")),
		txnThen(opDelete("a", "b"), opGet("a", "b"), opPut("b", "2"), opGet("a", "c")),
		txnThen(opDelete("zz", ""), opGet("b", "")),
		txnThen(opDelete("b", ""), opDelete("b", "")),
		// All changes have one revision.
		txnThen(op(&pb.PutRequest{Key: []byte("c"), Value: []byte("x"), PrevKv: true}),
			op(&pb.DeleteRangeRequest{Key: []byte("d"), RangeEnd: []byte("f"), PrevKv: true}),
			op(&pb.PutRequest{Key: []byte("n"), IgnoreValue: true, Lease: 7, PrevKv: true}),
			opGet("\x00", "\x00")),
		allKeys(),
		// Reads at a revision see the state before the transaction.
		txnThen(opPut("q", "1"), op(&pb.RangeRequest{Key: []byte("\x00"), RangeEnd: []byte("\x00"), Revision: 16})),
		txnThen(op(&pb.RangeRequest{Key: []byte("a"), Revision: 9}), op(&pb.RangeRequest{Key: []byte("a"), Serializable: true})),
		txnThen(op(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z"), Limit: 2, SortOrder: pb.RangeRequest_DESCEND, KeysOnly: true}),
			op(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z"), CountOnly: true, MinModRevision: 12})),
		txnThen(op(&pb.RangeRequest{Key: []byte("a"), Serializable: true})),
	)
}

func TestTxnNested(t *testing.T) { compareWithEtcd(t, sampled(tenantVariants), nestedTxns) }

func nestedTxns(s *server) {
	writeHistory(s)
	s.send(
		txnThen(op(txnThen())), txnThen(op(txnThen(op(txnThen(op(txnElse(opPut("deep", "1")))))))),
		txnThen(op(txnThen(opGet("a", "")))),
		txnThen(op(txnElse(opPut("n", "1"), opGet("n", ""))), opGet("n", ""), opPut("m", "2")),
		// The comparisons of nested transactions run before any operation.
		txnThen(opPut("x", "1"), op(&pb.TxnRequest{
			Compare: []*pb.Compare{comparing("x", "", pb.Compare_VERSION, pb.Compare_EQUAL, 1)},
			Success: []*pb.RequestOp{opPut("y", "sees it")}, Failure: []*pb.RequestOp{opPut("y", "does not")},
		}), opGet("x", "z")),
		txnThen(opDelete("x", ""), op(&pb.TxnRequest{
			Compare: []*pb.Compare{comparing("x", "", pb.Compare_CREATE, pb.Compare_GREATER, 0)},
			Success: []*pb.RequestOp{opGet("x", "")}, Failure: []*pb.RequestOp{opGet("a", "")},
		})),
		txnThen(op(txnThen(opDelete("none", "")))), // a write that changes nothing
		txnThen(op(txnThen(op(&pb.RangeRequest{Key: []byte("a"), Revision: 12}))), opPut("p", "1")),
		allKeys(),
	)
}

// A failed operation fails the whole transaction.
func TestTxn_FailsAsAWhole(t *testing.T) { compareWithEtcd(t, sampled(tenantVariants), failingTxns) }

func failingTxns(s *server) {
	writeHistory(s)
	for _, wrong := range []*pb.RequestOp{
		op(&pb.RangeRequest{Key: []byte("a"), Revision: 99}), op(&pb.RangeRequest{Key: []byte("a"), Revision: 3}),
		op(&pb.RangeRequest{Key: []byte("a"), Revision: 17}),
		op(&pb.PutRequest{Key: []byte("z"), Lease: 99}), op(&pb.PutRequest{Key: []byte("none"), IgnoreValue: true}),
		op(&pb.PutRequest{Key: []byte("none"), IgnoreLease: true}),
		op(&pb.PutRequest{Key: []byte("a"), Value: []byte("x"), IgnoreValue: true}),
		op(&pb.PutRequest{Key: []byte("a"), Lease: 7, IgnoreLease: true}),
		opPut("", "x"), opGet("", ""), opDelete("", ""), op(nil), nil,
		op(&pb.RangeRequest{Key: []byte("a"), SortOrder: 9}), op(&pb.RangeRequest{Key: []byte("a"), SortTarget: 9}),
	} {
		s.send(txnThen(wrong), txnThen(opPut("w", "1"), wrong), txnThen(wrong, opPut("w", "1")),
			txnThen(opPut("w", "1"), op(txnThen(wrong))), txnThen(op(txnThen(opPut("w", "1"))), op(txnElse(wrong))),
			// In a branch that is not taken.
			txnElse(op(txnThen(opPut("v", "1"))), op(&pb.TxnRequest{Failure: []*pb.RequestOp{wrong}})))
	}
	// IgnoreValue works for a key that the transaction itself has put.
	s.send(txnThen(opPut("made", "1"), op(txnThen(op(&pb.PutRequest{Key: []byte("made"), IgnoreValue: true})))),
		txnThen(op(txnThen(opPut("made", "1"))), opDelete("made", "")), allKeys())
}

func TestTxnRefusesDuplicateKeys(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), func(s *server) {
		writeHistory(s)
		ops := opsOnA()
		for _, first := range sortedKeys(ops) {
			for _, second := range sortedKeys(ops) {
				if !missedByEtcd(first, second) {
					s.send(txnThen(ops[first], ops[second]))
				}
			}
			s.send(txnThen(opPut("n", "1"), ops[first], opDelete("k", "n"), ops[first]))
		}
		s.send(allKeys())
	})
}

// opsOnA change the key a, or a key near it.
func opsOnA() map[string]*pb.RequestOp {
	return map[string]*pb.RequestOp{
		"put a": opPut("a", "1"), "put b": opPut("b", "1"), "put \xff": opPut("\xff", "1"),
		"delete a": opDelete("a", ""), "delete a-b": opDelete("a", "b"),
		"delete b-a": opDelete("b", "a"), "delete a-a": opDelete("a", "a"), "get": opGet("a", ""),
		"then put a": op(txnThen(opPut("a", "1"))), "else put a": op(txnElse(opPut("a", "1"))),
		"then delete a": op(txnThen(opDelete("a", ""))), "else delete a-b": op(txnElse(opDelete("a", "b"))),
		"either put a": op(&pb.TxnRequest{Success: []*pb.RequestOp{opPut("a", "1")}, Failure: []*pb.RequestOp{opPut("a", "2")}}),
		"put or delete a": op(&pb.TxnRequest{
			Success: []*pb.RequestOp{opPut("a", "1")}, Failure: []*pb.RequestOp{opDelete("a", "")},
		}),
		"deep put a": op(txnThen(op(txnThen(opPut("a", "1"))))),
	}
}

// missedByEtcd reports whether etcd misses that both operations change the key: a
// nested put followed by a nested deletion.
func missedByEtcd(first, second string) bool {
	puts := []string{"then put a", "else put a", "either put a", "put or delete a", "deep put a"}
	return slices.Contains(puts, first) && slices.Contains([]string{"then delete a", "else delete a-b"}, second)
}

func TestTxn_PutsAndDeletesOneKeyWhereEtcdDoes(t *testing.T) {
	compareWithEtcd(t, []variant{cleatSocket, cleatProxy}, func(s *server) {
		writeHistory(s)
		ops := opsOnA()
		for _, first := range sortedKeys(ops) {
			for _, second := range sortedKeys(ops) {
				if missedByEtcd(first, second) {
					s.send(txnThen(ops[first], ops[second]), put("a", "0"), txnThen(ops[first], opGet("a", ""), ops[second], opGet("a", "")), allKeys())
				}
			}
		}
		leased := op(&pb.PutRequest{Key: []byte("b"), Lease: 7, PrevKv: true})
		returning := op(&pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte{0}, PrevKv: true})
		s.send(&pb.LeaseGrantRequest{ID: 7, TTL: 600})
		for _, r := range []*pb.TxnRequest{
			txnThen(opDelete("a", "\x00"), opPut("b", "1")), txnThen(opPut("b", "1"), returning),
			txnThen(opDelete("\x00", "\x00"), opPut("c", "1"), opGet("a", "z")), txnThen(op(txnThen(returning)), opPut("b", "1")),
			txnThen(returning, leased), txnThen(leased, returning), txnThen(returning, leased, opDelete("a", "\x00")),
		} {
			s.send(put("c", "0"), leased.GetRequestPut(), r, allKeys(), &pb.LeaseTimeToLiveRequest{ID: 7, Keys: true})
		}
	})
}

func TestTxn_WatchersGetTheLastChangeOfAKey(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), func(s *server) {
		writeHistory(s)
		response := s.sendOne(txnThen(op(txnThen(opPut("a", "1"))), op(txnThen(opDelete("a", ""))))).(*pb.TxnResponse)
		s.expectDifference("key changed twice", func() {
			w := s.openWatch()
			w.awaitRevision(w.watch("a", "", response.Header.Revision), response.Header.Revision)
			w.finish()
		})
	})
}

func TestTxnRefusesTooManyOps(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), func(s *server) {
		for _, n := range []int{1, 127, 128, 129} {
			var puts, gets []*pb.RequestOp
			var compares []*pb.Compare
			for i := range n {
				puts, gets = append(puts, opPut(fmt.Sprint(i), "")), append(gets, opGet(fmt.Sprint(i), ""))
				compares = append(compares, comparing(fmt.Sprint(i), "", pb.Compare_VERSION, pb.Compare_EQUAL, 0))
			}
			s.send(txnThen(puts...), txnElse(gets...), onlyCompare(compares...), &pb.TxnRequest{Compare: compares, Success: puts, Failure: gets},
				txnThen(op(txnThen(puts...))), txnThen(op(txnThen()), op(txnThen(gets...))), txnThen(op(txnThen(op(txnThen(gets...))))))
		}
		deep := txnThen(opGet("a", ""))
		for depth := range 130 {
			deep = txnThen(op(deep))
			if depth > 125 {
				s.send(deep)
			}
		}
	})
}

// onlyCompare returns a transaction whose response has only the result of its
// comparisons.
func onlyCompare(compares ...*pb.Compare) *pb.TxnRequest {
	return &pb.TxnRequest{Compare: compares}
}

// comparing compares a field of a key with a number. If the field is the value, the
// number is a digit.
func comparing(key, end string, target pb.Compare_CompareTarget, result pb.Compare_CompareResult, n int64) *pb.Compare {
	c := &pb.Compare{Key: []byte(key), RangeEnd: []byte(end), Target: target, Result: result}
	switch target {
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: n}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: n}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: n}
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: []byte{byte('0' + n)}}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: n}
	}
	return c
}

// Every target with every result, including unknown ones, on existing and missing
// keys and on ranges, with numbers below, at and above the stored one.
func TestTxnCompares(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), func(s *server) {
		writeHistory(s)
		for target := pb.Compare_CompareTarget(-1); target <= 5; target++ {
			for result := pb.Compare_CompareResult(-1); result <= 4; result++ {
				for _, w := range []keyRange{
					{"a", ""}, {"c", ""}, {"none", ""}, {"a", "b"}, {"d", "\x00"}, {"x", "y"}, {"b", "a"}, {"\x00", "\x00"}, {"a/1", ""}, {"", ""},
				} {
					for _, n := range []int64{-1, 0, 1, 3, 7, 9, 16} {
						s.send(onlyCompare(comparing(w.key, w.end, target, result, n)))
					}
				}
			}
		}
	})
}

// The value to compare with may be missing, or belong to another target.
func TestTxnComparesMissingKeys(t *testing.T) {
	compareWithEtcd(t, sampled(tenantVariants), func(s *server) {
		writeHistory(s)
		for target := pb.Compare_CompareTarget(0); target <= 4; target++ {
			for result := pb.Compare_CompareResult(0); result <= 3; result++ {
				for _, key := range []string{"a", "e", "none"} {
					bare := &pb.Compare{Key: []byte(key), Target: target, Result: result}
					s.send(onlyCompare(bare))
					for other := pb.Compare_CompareTarget(0); other <= 4; other++ {
						c := comparing(key, "", other, result, 3)
						c.Target = target
						s.send(onlyCompare(c))
					}
				}
			}
		}
	})
}

func TestTxnComparesTogether(t *testing.T) { compareWithEtcd(t, tenantVariants, comparisons) }

func comparisons(s *server) {
	writeHistory(s)
	yes := comparing("a", "", pb.Compare_MOD, pb.Compare_EQUAL, 9)
	no := comparing("a", "", pb.Compare_MOD, pb.Compare_EQUAL, 8)
	for _, compares := range [][]*pb.Compare{{}, {yes}, {no}, {yes, yes}, {yes, no}, {no, yes}, {no, no}} {
		s.send(&pb.TxnRequest{
			Compare: compares,
			Success: []*pb.RequestOp{opPut("result", "yes"), opGet("result", "")},
			Failure: []*pb.RequestOp{opPut("result", "no"), opGet("result", "")},
		})
	}
}
