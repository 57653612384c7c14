// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/unraced"
)

// The keys list/0 to list/7 have a mebibyte each, so that MaxReadCost is
// reached with little data.
const (
	listKeys  = 8
	listReads = MaxReadCost / (listKeys << 20) // reading the list so often is over the limit
)

func withList(t testing.TB, m *Machine) *Machine {
	t.Helper()
	for i := range listKeys {
		mustFollow(t, m, put(fmt.Sprint("list/", i), strings.Repeat("v", 1<<20)))
	}
	return m
}

func getOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func listOp() *pb.RequestOp {
	return getOp(&pb.RangeRequest{Key: []byte("list/"), RangeEnd: []byte("list0")})
}

func putOp(key, value string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte(value)}}}
}

func deleteOp(key, end string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end), PrevKv: true}}}
}

func nestedOp(r *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
}

func times(n int, op *pb.RequestOp) []*pb.RequestOp { return slices.Repeat([]*pb.RequestOp{op}, n) }

// marking returns a command that executes ops and then puts a key.
func marking(key string, ops ...*pb.RequestOp) []byte {
	return TxnCommand(Identity{Root: true}, &pb.TxnRequest{Success: append(slices.Clip(ops), putOp(key, "1"))})
}

func hasKey(t testing.TB, m *Machine, key string) bool {
	t.Helper()
	r, err := m.Store().Range(kv.Range{Key: []byte(key)}, kv.ReadOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return r.Count == 1
}

// applyAs applies one entry and returns the error of each command.
func applyAs(m *Machine, awaited bool, commands ...[]byte) (errs []error) {
	e := Entry{Index: m.AppliedIndex() + 1, Term: term, Commands: commands, Unawaited: func([]byte) bool { return !awaited }}
	for _, result := range m.Apply([]Entry{e}) {
		_, err := ParseResult(result)
		errs = append(errs, err)
	}
	return errs
}

// distinctCompares returns n compares that hold.
func distinctCompares(n int, key, end string) *pb.RequestOp {
	r := &pb.TxnRequest{}
	for i := range n {
		r.Compare = append(r.Compare, &pb.Compare{
			Key: []byte(key), RangeEnd: []byte(end), Target: pb.Compare_VALUE, Result: pb.Compare_NOT_EQUAL,
			TargetUnion: &pb.Compare_Value{Value: fmt.Append(nil, i)},
		})
	}
	return nestedOp(r)
}

func overTheLimit() map[string][]*pb.RequestOp {
	list, end := []byte("list/"), []byte("list0")
	return map[string][]*pb.RequestOp{
		"ranges":         times(listReads, listOp()),
		"nested ranges":  times(4, nestedOp(&pb.TxnRequest{Success: times(listReads/4, listOp())})),
		"single keys":    times(listReads*listKeys, getOp(&pb.RangeRequest{Key: []byte("list/0")})),
		"sorted ranges":  times(listReads, getOp(&pb.RangeRequest{Key: list, RangeEnd: end, Limit: 1, SortOrder: pb.RangeRequest_DESCEND})),
		"counts":         times(MaxReadCost/(rangeCost+listKeys*keyCost)+1, getOp(&pb.RangeRequest{Key: list, RangeEnd: end, CountOnly: true})),
		"range compares": {distinctCompares(listReads, "list/", "list0")},
		"value compares": {distinctCompares(listReads*listKeys, "list/0", "")},
		"its own put":    append(times(1, putOp("own", strings.Repeat("v", 1<<20))), times(128, getOp(&pb.RangeRequest{Key: []byte("own")}))...),
		"a limit behind a deleted key": append(times(1, deleteOp("list", "")),
			times(128, getOp(&pb.RangeRequest{Key: []byte("list"), RangeEnd: end, Limit: 1}))...),
	}
}

func TestBudget_WriteOverTheLimitIsRefusedByAllMembers(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	m := withList(t, newestFormat(t))
	mustFollow(t, m, put("list", "small"))
	before := m.Store().Revision()
	for name, ops := range overTheLimit() {
		for _, awaited := range []bool{true, false} {
			if err := applyAs(m, awaited, marking("done", ops...))[0]; !errors.Is(err, ErrReadLimit) || m.Store().Revision() != before {
				t.Fatalf("%s, awaited %v: %v, revision %d, want %d", name, awaited, err, m.Store().Revision(), before)
			}
		}
		if _, err := m.ReadCost(Identity{Root: true}, &pb.TxnRequest{Success: ops}, nil); !errors.Is(err, ErrReadLimit) {
			t.Errorf("the cost of %s: %v", name, err)
		}
	}
	for awaited, want := range map[bool]error{true: nil, false: ErrNoResponse} {
		if err := applyAs(m, awaited, marking(fmt.Sprint(awaited), listOp()))[0]; !errors.Is(err, want) || !hasKey(t, m, fmt.Sprint(awaited)) {
			t.Errorf("within the limit, awaited %v: %v", awaited, err)
		}
	}
}

// Members of format 3 execute such a write, and a log may contain one.
func TestBudget_OlderFormatsLoseOnlyTheResponse(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	m := withList(t, newMachine(t))
	square := times(127, nestedOp(&pb.TxnRequest{Success: times(127, listOp())})) // 126 GiB
	for _, awaited := range []bool{true, false} {
		steps := m.ApplySteps()
		if err := applyAs(m, awaited, marking(fmt.Sprint(awaited), square...))[0]; !errors.Is(err, ErrNoResponse) || !hasKey(t, m, fmt.Sprint(awaited)) {
			t.Errorf("awaited %v: %v", awaited, err)
		}
		if n := m.ApplySteps() - steps; !awaited && n >= listKeys {
			t.Errorf("%d steps for ranges that nobody waits for", n)
		}
		// An error of a range refuses the write on all members.
		future := nestedOp(&pb.TxnRequest{Success: times(1, getOp(&pb.RangeRequest{Key: []byte("a"), Revision: 1 << 40}))})
		if err := applyAs(m, awaited, marking("refused", future))[0]; !errors.Is(err, kv.ErrFuture) || hasKey(t, m, "refused") {
			t.Errorf("a future revision, awaited %v: %v", awaited, err)
		}
	}
}

func TestBudget_OlderFormatsSkipUnawaitedReads(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	m := withList(t, newMachine(t))
	op := distinctCompares(listReads, "list/", "list0")
	op.GetRequestTxn().Success = times(1, getOp(&pb.RangeRequest{Key: []byte("a"), Revision: 2}))
	steps := m.ApplySteps()
	err := applyAs(m, false, TxnCommand(Identity{Root: true}, &pb.TxnRequest{Success: times(1, op)}))[0]
	if n := m.ApplySteps() - steps; !errors.Is(err, ErrNoResponse) || n >= listKeys {
		t.Errorf("%v after %d steps", err, n)
	}
}

func TestBudget_OlderFormatsKeepTheResponsesOfWritesThatReadFewKeys(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	m := withList(t, newMachine(t))
	few := marking("few", times(4, getOp(&pb.RangeRequest{Key: []byte("list/0")}))...)
	commands := append(slices.Repeat([][]byte{few}, oldEntryCost/(4<<20)+1), marking("list", listOp()))
	if err := errors.Join(applyAs(m, true, commands...)...); err != nil {
		t.Errorf("after writes that read few keys: %v", err)
	}
	over := marking("over", times(listReads, listOp())...)
	if errs, want := applyAs(m, true, over, over, over, few)[2:], []error{ErrNoResponse, nil}; !slices.Equal(errs, want) {
		t.Errorf("in a full entry: %v, want %v", errs, want)
	}
}

func TestBudget_FullEntryAdmitsOnlySmallReads(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	m := withList(t, newestFormat(t))
	heavy := times(entryCost/(listKeys<<20), listOp())
	small := getOp(&pb.RangeRequest{Key: []byte("first")})
	keep := PutCommand(Identity{Root: true}, &pb.PutRequest{Key: []byte("list/0"), IgnoreValue: true})
	remove := DeleteRangeCommand(Identity{Root: true}, deleteOp("list/", "list0").GetRequestDeleteRange())
	for awaited, done := range map[bool]error{true: nil, false: ErrNoResponse} {
		errs := applyAs(m, awaited, marking("first", heavy...), marking("second", listOp()), keep, remove, marking("third", small), put("fourth", ""))
		if want := []error{done, ErrEntryFull, ErrEntryFull, ErrEntryFull, done, nil}; !slices.Equal(errs, want) || hasKey(t, m, "second") {
			t.Errorf("awaited %v: %v, want %v", awaited, errs, want)
		}
	}
	if err := applyAs(m, true, marking("second", listOp()))[0]; err != nil {
		t.Errorf("in the next entry: %v", err)
	}
}

func TestBudget_SpendingBeforeTheFormatRisesDoesNotCount(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	m := withList(t, newMachine(t))
	errs := applyAs(m, true, marking("a", times(listReads, listOp())...),
		MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format), marking("b", listOp()))
	if want := []error{ErrNoResponse, nil, nil, nil}; !slices.Equal(errs, want) {
		t.Errorf("%v, want %v", errs, want)
	}
}

// Long keys stand for many: each costs its length.
func TestBudget_DeletedKeysAreNotLimited(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	m := newestFormat(t)
	const keys, keyBytes = 16, 16 << 10
	for i := range keys {
		mustFollow(t, m, put(fmt.Sprint("long/", i, strings.Repeat("k", keyBytes)), ""))
	}
	measure := func(ops ...*pb.RequestOp) error {
		b := m.store.NewBatch()
		defer b.Close()
		r := &pb.TxnRequest{Success: ops}
		return newPlan(r, branches{succeeded: true}).measure(txnView{b.Begin()}, &budget{limit: keyBytes, exceeded: ErrReadLimit}, nil)
	}
	remove, get := deleteOp("long/", "long0"), getOp(&pb.RangeRequest{Key: []byte("long/"), RangeEnd: []byte("long0")})
	remove.GetRequestDeleteRange().PrevKv = false
	if err := measure(remove); err != nil {
		t.Errorf("a delete: %v", err)
	}
	mustFollow(t, m, marking("done", remove))
	if once, twice := measure(get), measure(get, get); once != nil || !errors.Is(twice, ErrReadLimit) {
		t.Errorf("skipping deleted keys once: %v, twice: %v", once, twice)
	}
	// A compaction keeps the tombstones at its own revision.
	revision := m.Store().Revision()
	mustFollow(t, m, CompactCommand(Identity{Root: true}, &pb.CompactionRequest{Revision: revision}))
	<-m.CompactionDone(revision)
	if once, twice := measure(get), measure(get, get); once != nil || !errors.Is(twice, ErrReadLimit) {
		t.Errorf("skipping keys deleted at the compact revision once: %v, twice: %v", once, twice)
	}
}

func TestTxn_RepeatedDeletesVisitEachKeyOnce(t *testing.T) {
	const keys, deletes = 500, 100
	for name, m := range map[string]*Machine{"old format": newMachine(t), "newest format": newestFormat(t)} {
		var puts [][]byte
		for i := range keys {
			puts = append(puts, put(fmt.Sprintf("k%03d", i), "v"))
		}
		mustFollow(t, m, puts...)
		r := &pb.TxnRequest{}
		for i := range deletes { // each covers the one before, and a key more at both ends
			r.Success = append(r.Success, deleteOp(fmt.Sprintf("k%03d", deletes-1-i), fmt.Sprintf("k%03d", keys-deletes+1+i)))
		}
		steps := m.ApplySteps()
		reply, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, TxnCommand(Identity{Root: true}, r))[0])
		var got pb.TxnResponse
		if err := errors.Join(err, proto.Unmarshal(reply.Payload, &got)); err != nil {
			t.Fatal(err)
		}
		if n := m.ApplySteps() - steps; n > 10*keys {
			t.Errorf("%s: %d steps for %d keys", name, n, keys)
		}
		for i, op := range got.Responses[1:] {
			d := op.GetResponseDeleteRange()
			if d.Deleted != 2 || !bytes.Equal(d.PrevKvs[0].Key, r.Success[i+1].GetRequestDeleteRange().Key) {
				t.Fatalf("%s: delete %d: %v", name, i+1, d)
			}
		}
	}
}

func TestApply_CommitsLargeEntriesInSeveralBatches(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	m := newMachine(t)
	large := put("large", strings.Repeat("v", maxBatchBytes))
	visible := false
	results := m.Apply([]Entry{
		{Index: 1, Commands: [][]byte{large}},
		{Index: 2, Commands: [][]byte{marking("done")}, Unawaited: func([]byte) bool { visible = m.AppliedIndex() == 1; return false }},
	})
	if len(results) != 2 || !visible || m.AppliedIndex() != 2 {
		t.Errorf("%d results, index %d, first entry committed before the second: %v", len(results), m.AppliedIndex(), visible)
	}
}
