// SPDX-License-Identifier: Apache-2.0

package state

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestCompare_ReservesItsLargestRecord(t *testing.T) {
	m := withList(t, newMachine(t))
	for name, c := range map[string]*pb.Compare{
		"a range": listExists(),
		"a value": {Key: []byte("list/0"), Target: pb.Compare_VALUE},
	} {
		reserved := 0
		_, err := m.Txn(Identity{Root: true}, &pb.TxnRequest{Compare: []*pb.Compare{c}}, func(bytes int) error {
			reserved += bytes
			return nil
		})
		if err != nil || reserved < 1<<20 || reserved >= 2<<20 {
			t.Errorf("%s: reserved %d bytes for records of a mebibyte: %v", name, reserved, err)
		}
	}
}

func TestReadCost_SortedRangeReturnsOnlyItsLimit(t *testing.T) {
	m := withList(t, newMachine(t))
	oldest := getOp(&pb.RangeRequest{
		Key: []byte("list/"), RangeEnd: []byte("list0"), Limit: 1,
		SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND,
	})
	e, err := m.ReadCost(Identity{Root: true}, &pb.TxnRequest{Success: []*pb.RequestOp{oldest, putOp("k", "v")}}, nil)
	if err != nil || e.Cost < listKeys<<20 || e.ResponseBytes < 1<<20 || e.ResponseBytes >= 2<<20 {
		t.Errorf("got %+v, %v", e, err)
	}
}
