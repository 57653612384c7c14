// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

func watchResponses() []*pb.WatchResponse {
	header := &pb.ResponseHeader{ClusterId: 1 << 63, MemberId: 42, Revision: 300, RaftTerm: 3}
	put := &mvccpb.KeyValue{Key: []byte("k"), Value: make([]byte, 200), CreateRevision: 2, ModRevision: 299, Version: 2, Lease: 5}
	return []*pb.WatchResponse{
		{Header: header, WatchId: 3, Created: true},
		{Header: header, WatchId: -1, Created: true, Canceled: true, CancelReason: "etcdserver: permission denied"},
		{Header: header, WatchId: 1, Canceled: true, CompactRevision: 77},
		{Header: header, WatchId: -1},
		{Header: header, Events: []*mvccpb.Event{{Kv: put, PrevKv: put}, {Type: mvccpb.Event_DELETE, Kv: &mvccpb.KeyValue{Key: []byte("k"), ModRevision: 300}}}},
	}
}

func FuzzWatchResponse_KeepsItsContent(f *testing.F) {
	for _, r := range watchResponses() {
		b, err := proto.Marshal(r)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		want := new(pb.WatchResponse)
		if proto.Unmarshal(b, want) != nil {
			_, _ = parseWatchResponse(b) // must not panic
			return
		}
		r, err := parseWatchResponse(b)
		if err != nil {
			t.Fatal(err)
		}
		if len(r.events) != len(want.Events) {
			t.Fatalf("got %d events, want %d", len(r.events), len(want.Events))
		}
		again, err := parseWatchResponse(r.encode(r.id, r.fields, false).data.Materialize())
		if err != nil || again.id != r.id || again.revision != r.revision || again.cancelReason != r.cancelReason || !bytes.Equal(again.fields, r.fields) {
			t.Fatalf("got %+v, %v; want %+v", again, err, r)
		}
	})
}

func TestWatchResponse_PassesUnchanged(t *testing.T) {
	for _, want := range watchResponses() {
		b, err := proto.Marshal(want)
		if err != nil {
			t.Fatal(err)
		}
		r, err := parseWatchResponse(b)
		if err != nil {
			t.Fatal(err)
		}
		got := new(pb.WatchResponse)
		if err := proto.Unmarshal(r.encode(want.WatchId, r.fields, false).data.Materialize(), got); err != nil || !proto.Equal(got, want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
		if n := len(want.Events); n > 0 && r.lastRevision() != want.Events[n-1].Kv.ModRevision {
			t.Errorf("got the last revision %d", r.lastRevision())
		}
	}
}

func TestWatchResponse_FragmentsStayBelowTheLimit(t *testing.T) {
	cases := []struct {
		name        string
		sizes, want []int
	}{
		{"one", []int{10}, []int{1}},
		{"all in one", []int{100, 100, 100}, []int{3}},
		{"one too large", []int{2000}, []int{1}},
		{"cut", []int{400, 400, 400, 400}, []int{2, 2}},
		{"large ones alone", []int{2000, 10, 2000, 10, 10}, []int{1, 1, 1, 2}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			r := new(watchResponse)
			for _, size := range c.sizes {
				r.fields = append(r.fields, make([]byte, size)...)
				r.events = append(r.events, watchedEvent{1, len(r.fields)})
			}
			var got []int
			sent, last := 0, false
			err := r.fragments(0, 1000, func(events []byte, more bool) error {
				n := slices.IndexFunc(r.events, func(e watchedEvent) bool { return e.end == sent+len(events) }) + 1
				got = append(got, n)
				sent, last = sent+len(events), !more
				return nil
			})
			for i := len(got) - 1; i > 0; i-- {
				got[i] -= got[i-1]
			}
			if err != nil || !slices.Equal(got, c.want) || !last {
				t.Fatalf("got fragments of %v, last %v, %v; want %v", got, last, err, c.want)
			}
		})
	}
}
