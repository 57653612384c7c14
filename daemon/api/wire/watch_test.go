// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"math"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/cleatd/cleat/kv"
)

func TestWatchResponse_DecodesAsEtcds(t *testing.T) {
	h := testEncoder()
	put := &mvccpb.KeyValue{Key: []byte("k"), Value: make([]byte, 200), CreateRevision: 2, ModRevision: 3, Version: 2, Lease: 5}
	before := &mvccpb.KeyValue{Key: []byte("k"), CreateRevision: 2, ModRevision: 2, Version: 1}
	deleted := &mvccpb.KeyValue{Key: []byte("k"), ModRevision: 4}
	cases := []struct {
		name     string
		id       int64
		changes  []Event
		fragment bool
		want     *pb.WatchResponse
	}{
		{"progress of one watcher", 7, nil, false, &pb.WatchResponse{WatchId: 7}},
		{"progress of all watchers", -1, nil, false, &pb.WatchResponse{WatchId: -1}},
		{"greatest id", math.MaxInt64, nil, false, &pb.WatchResponse{WatchId: math.MaxInt64}},
		{"events", 0,
			[]Event{{kv.Event{Record: record(t, put)}, record(t, before)}, {kv.Event{Delete: true, Record: record(t, deleted)}, nil}}, false,
			&pb.WatchResponse{Events: []*mvccpb.Event{{Kv: put, PrevKv: before}, {Type: mvccpb.Event_DELETE, Kv: deleted}}}},
		{"fragment", 1, []Event{{kv.Event{Record: record(t, put)}, nil}}, true,
			&pb.WatchResponse{WatchId: 1, Fragment: true, Events: []*mvccpb.Event{{Kv: put}}}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			c.want.Header = h.Header(9)
			equal(t, decoded(t, h.Watch(c.id, 9, c.changes, c.fragment), new(pb.WatchResponse)), c.want)
		})
	}
}

func TestWatchResponse_FragmentsStayBelowTheLimit(t *testing.T) {
	of := func(sizes ...int) []Event {
		var out []Event
		for _, size := range sizes {
			out = append(out, Event{Event: kv.Event{Record: make(kv.Record, size)}})
		}
		return out
	}
	cases := []struct {
		name    string
		changes []Event
		want    []int
	}{
		{"one", of(10), []int{1}},
		{"all in one", of(100, 100, 100), []int{3}},
		{"one too large", of(2000), []int{1}},
		{"cut", of(400, 400, 400, 400), []int{2, 2}},
		{"large ones alone", of(2000, 10, 2000, 10, 10), []int{1, 1, 1, 2}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			var got []int
			last := false
			for piece, more := range Fragments(c.changes, 1000) {
				got, last = append(got, len(piece)), !more
			}
			if !slices.Equal(got, c.want) || !last {
				t.Fatalf("got fragments of %v, last %v; want %v", got, last, c.want)
			}
		})
	}
}
