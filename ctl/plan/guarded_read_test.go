// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"context"
	"errors"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// slowKV has 1,100 empty values and then 400 of 1 MiB. A page above maxBytes times out.
type slowKV struct {
	pb.KVClient
	maxBytes int
}

func (kv slowKV) Range(_ context.Context, r *pb.RangeRequest, _ ...grpc.CallOption) (*pb.RangeResponse, error) {
	response, large, size := new(pb.RangeResponse), make([]byte, 1<<20), 0
	for i := range 1500 {
		record := &mvccpb.KeyValue{Key: fmt.Appendf(nil, "%04d", i)}
		if string(record.Key) < string(r.Key) {
			continue
		}
		response.More = len(response.Kvs) == int(r.Limit)
		if response.More {
			break
		}
		if i >= 1100 {
			record.Value = large
		}
		size += len(record.Value)
		if size > kv.maxBytes {
			return nil, context.DeadlineExceeded
		}
		response.Kvs = append(response.Kvs, record)
	}
	return response, nil
}

func TestPager_ShrinksAfterATimeout(t *testing.T) {
	for maxBytes, want := range map[int]error{16 << 20: nil, 0: context.DeadlineExceeded} {
		p := Pager{Client: clientv3.NewKVFromKVClient(slowKV{maxBytes: maxBytes}, nil), Key: "0", End: "9"}
		var page []*mvccpb.KeyValue
		var err error
		keys := 0
		for !p.Done && err == nil {
			page, err = p.Next(t.Context())
			keys += len(page)
		}
		if !errors.Is(err, want) || err == nil && keys != 1500 {
			t.Errorf("with pages up to %d bytes: %d keys, %v", maxBytes, keys, err)
		}
	}
}
