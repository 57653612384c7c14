// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"context"
	"errors"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// failingKV fails the second transaction.
type failingKV struct {
	pb.KVClient
	err   error
	sizes []int
}

func (kv *failingKV) Txn(_ context.Context, r *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	kv.sizes = append(kv.sizes, len(r.Success))
	if len(kv.sizes) == 2 {
		return nil, kv.err
	}
	return &pb.TxnResponse{Succeeded: true}, nil
}

func TestWriter_RepeatsOnlyWhatWasTooLarge(t *testing.T) {
	for _, want := range []struct {
		err           error
		keys, unknown int
		sizes         []int
	}{
		{rpctypes.ErrGRPCTimeout, 2, 2, []int{2, 2}},
		{context.Canceled, 2, 2, []int{2, 2}},
		{rpctypes.ErrGRPCPermissionDenied, 2, 0, []int{2, 2}},
		{rpctypes.ErrGRPCRequestTooLarge, 5, 0, []int{2, 2, 1, 1, 1}},
		{status.Error(codes.ResourceExhausted, "grpc: received message larger than max (1251320 vs. 786432)"), 5, 0, []int{2, 2, 1, 1, 1}},
	} {
		kv := &failingKV{err: want.err}
		done, err := Writer{Client: clientv3.NewKVFromKVClient(kv, nil), MaxOps: 2}.Apply(t.Context(), make([]Write, 5))
		if done.Keys != want.keys || done.Unknown != want.unknown || !slices.Equal(kv.sizes, want.sizes) || (err == nil) != (want.keys == 5) {
			t.Errorf("after %v: %+v, %v, with transactions of %v", want.err, done, err, kv.sizes)
		}
	}
}

func TestWriter_NoSplitWritesAllOrNothing(t *testing.T) {
	kv := &failingKV{err: rpctypes.ErrGRPCTooManyOps}
	w := Writer{Client: clientv3.NewKVFromKVClient(kv, nil), MaxOps: 2, NoSplit: true}
	if done, err := w.Apply(t.Context(), make([]Write, 5)); err != nil || done.Keys != 5 {
		t.Fatalf("%+v, %v", done, err)
	}
	done, err := w.Apply(t.Context(), make([]Write, 5))
	if !errors.Is(err, ErrTxnTooLarge) || done.Keys+done.Unknown != 0 || !slices.Equal(kv.sizes, []int{5, 5}) {
		t.Errorf("%+v, %v, with transactions of %v", done, err, kv.sizes)
	}
}
