// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

func TestAnswered_KnowsTheRevisionOrTheTimeOfEachResponse(t *testing.T) {
	header := &pb.ResponseHeader{ClusterId: 1 << 63, MemberId: 1 << 63, Revision: 9, RaftTerm: 1 << 63} // as long as can be
	for method, c := range map[string]struct {
		response proto.Message
		known    bool
	}{
		pb.KV_Put_FullMethodName:               {&pb.PutResponse{Header: header}, true},
		pb.KV_Txn_FullMethodName:               {&pb.TxnResponse{Header: header, Succeeded: true}, true},
		pb.Lease_LeaseRevoke_FullMethodName:    {&pb.LeaseRevokeResponse{Header: header}, true},
		pb.Maintenance_Snapshot_FullMethodName: {&pb.SnapshotResponse{Blob: []byte("b")}, false}, // has a header only at first
		pb.KV_RangeStream_FullMethodName:       {&pb.RangeStreamResponse{RangeResponse: &pb.RangeResponse{Header: header}}, false},
		admin.Admin_Status_FullMethodName:      {new(admin.StatusResponse), false},
	} {
		a := new(Answered)
		a.noteResponse(method, encoded(t, c.response))
		now := a.state()
		if known := now.revision == header.Revision; known != c.known || now.time.IsZero() != c.known {
			t.Errorf("%s: got %+v", method, now)
		}
	}
}

func FuzzHeaderOf_AcceptsAnyMessage(f *testing.F) {
	f.Add([]byte{}, []byte{0x0a, 2, 0x18, 9})
	f.Add([]byte{0x0a}, []byte{2, 0x18, 9, 0x10, 1})
	f.Fuzz(func(t *testing.T, first, second []byte) {
		m := &message{sliceOf(first, second)}
		start, whole := m.start(maxHeaderBytes), m.data.Materialize()
		if len(start) != min(len(whole), maxHeaderBytes) {
			t.Fatalf("got %d bytes of %d", len(start), len(whole))
		}
		if h := headerOf(start); h != nil && !proto.Equal(h, headerOf(whole)) {
			t.Errorf("got %v, want %v", h, headerOf(whole))
		}
	})
}
