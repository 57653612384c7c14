// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/kv"
)

func listExists() *pb.Compare {
	return &pb.Compare{Key: []byte("list/"), RangeEnd: []byte("list0"), Target: pb.Compare_VERSION, Result: pb.Compare_GREATER}
}

// A write and a compaction come whenever the transaction reserves memory.
func TestTxn_IsRightAndEndsUnderCompactions(t *testing.T) {
	m := withList(t, newMachine(t))
	created := listExists()
	created.Target = pb.Compare_CREATE
	r := &pb.TxnRequest{Compare: []*pb.Compare{listExists(), created}, Success: times(2, getOp(&pb.RangeRequest{Key: []byte("other")}))}
	compactions := 0
	reply, err := m.Txn(Identity{Root: true}, r, func(int) error {
		compactions++
		if compactions > 100*listKeys {
			return errors.New("it starts again and again")
		}
		mustFollow(t, m, put("other", "v"), CompactCommand(Identity{Root: true}, &pb.CompactionRequest{Revision: m.Store().Revision() + 1}))
		<-m.CompactionDone(m.Store().Revision())
		return nil
	})
	var got pb.TxnResponse
	if err := errors.Join(err, proto.Unmarshal(reply.Payload, &got)); err != nil || !got.Succeeded || compactions == 0 {
		t.Fatalf("%v, %v after %d compactions", &got, err, compactions)
	}
	for _, op := range got.Responses {
		if kvs := op.GetResponseRange().Kvs; len(kvs) != 1 || kvs[0].ModRevision != reply.Revision {
			t.Errorf("at revision %d: %v", reply.Revision, kvs)
		}
	}
}

func TestTxn_NestedReadsAreReadOnlyAndAdmitted(t *testing.T) {
	m := withList(t, newMachine(t))
	inner := &pb.TxnRequest{Compare: []*pb.Compare{listExists()}, Success: []*pb.RequestOp{listOp(), nestedOp(&pb.TxnRequest{})}}
	r := &pb.TxnRequest{Success: []*pb.RequestOp{nestedOp(inner), getOp(&pb.RangeRequest{Key: []byte("missing")})}}
	if !ReadOnly(r) || ReadOnly(&pb.TxnRequest{Failure: times(1, nestedOp(&pb.TxnRequest{Failure: times(1, putOp("a", ""))}))}) {
		t.Error("ReadOnly does not look into nested transactions")
	}
	reserved := 0
	read, err := m.Txn(Identity{Root: true}, r, func(n int) error { reserved += n; return nil })
	applied, _ := ParseResult(mustApply(t, m, m.AppliedIndex()+1, TxnCommand(Identity{Root: true}, r))[0])
	if err != nil || !bytes.Equal(read.Payload, applied.Payload) || reserved < 2*len(read.Payload) {
		t.Errorf("read %d bytes with %d reserved, applied %d: %v", len(read.Payload), reserved, len(applied.Payload), err)
	}
	refused := errors.New("refused")
	if _, err := m.Txn(Identity{Root: true}, &pb.TxnRequest{Compare: inner.Compare}, func(int) error { return refused }); !errors.Is(err, refused) {
		t.Errorf("a large compare without admission: %v", err)
	}
}

// A commit shows its compaction before its revision. A transaction in between would
// compare at the old revision and fail by the new compaction, as no single state does.
func TestTxn_CompactedIsConfirmedOnAView(t *testing.T) {
	m := withList(t, newMachine(t))
	err := m.readAtOneRevision(func(v revisionView) error {
		if _, pinned := v.store.(*kv.View); !pinned {
			return kv.ErrCompacted
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
