// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/encoding"
)

func TestSummaryCodec_CountsEventsOfEtcdsEncoding(t *testing.T) {
	codec := summaryCodec{encoding.GetCodecV2("proto")}
	header := &pb.ResponseHeader{ClusterId: 1, Revision: 7}
	event := &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte("k"), Value: []byte(value())}}
	for _, c := range []struct {
		name     string
		response *pb.WatchResponse
		want     responseSummary
	}{
		{"created", &pb.WatchResponse{Header: header, Created: true}, responseSummary{created: true}},
		{"canceled", &pb.WatchResponse{WatchId: 3, Canceled: true, CancelReason: "no"}, responseSummary{canceled: true}},
		{"three events", &pb.WatchResponse{Header: header, WatchId: 1, Events: []*mvccpb.Event{event, event, event}}, responseSummary{events: 3}},
	} {
		data, err := codec.Marshal(c.response)
		if err != nil {
			t.Fatal(err)
		}
		got := responseSummary{events: 9} // of an earlier response
		if err := codec.Unmarshal(data, &got); err != nil || got != c.want {
			t.Errorf("%s: %+v, %v", c.name, got, err)
		}
	}
	if _, err := summarize([]byte{0xff}); err == nil {
		t.Error("a truncated response was accepted")
	}
}
