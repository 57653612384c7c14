// SPDX-License-Identifier: Apache-2.0

package keys_test

import (
	"context"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/test/support/ctltest"
)

// timingOut has one key, which was added after revision 1, and its transactions time out.
type timingOut struct{ pb.UnimplementedKVServer }

func (timingOut) Range(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	response := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: 2}}
	if r.GetRevision() != 1 {
		response.Count = 1
		response.Kvs = []*mvccpb.KeyValue{{Key: []byte("a"), CreateRevision: 2, ModRevision: 2, Version: 1}}
	}
	return response, nil
}

func (timingOut) Txn(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error) {
	return nil, rpctypes.ErrGRPCTimeout
}

func TestUndo_SaysThatAWriteMayHaveHappened(t *testing.T) {
	socket := ctltest.Serve(t, &ctltest.Admin{}, func(r grpc.ServiceRegistrar) { pb.RegisterKVServer(r, timingOut{}) })
	_, _, stderr := ctltest.Run(t, "--socket", socket, "undo", "a", "--to", "1", "--yes", "--force")
	if want := "0 of 1 keys are back, and 1 more may or may not be"; !strings.Contains(stderr, want) {
		t.Errorf("got %q, want %q", stderr, want)
	}
}
