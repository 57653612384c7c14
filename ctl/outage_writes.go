// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"path"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// readingMethods are the RPCs that commands call before their change. Any other counts as
// a write.
var readingMethods = []string{
	"Authenticate", "AuthStatus", "Range", "Watch", "LeaseTimeToLive", "LeaseLeases", "MemberList",
	"Status", "CAStatus", "HashKV", "Snapshot", "Locate", "Changes", "State",
}

// observe returns the options with which a connection records what the command sends.
func (a *attempt) observe() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
			a.record(method, request)
			return invoke(ctx, method, request, reply, conn, options...)
		}),
		grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
			a.record(method, nil)
			return open(ctx, desc, conn, method, options...)
		}),
	}
}

func (a *attempt) record(method string, request any) {
	txn, isTxn := request.(*pb.TxnRequest)
	writes := func(op *pb.RequestOp) bool { return op.GetRequestRange() == nil }
	if slices.Contains(readingMethods, path.Base(method)) || isTxn && !slices.ContainsFunc(slices.Concat(txn.GetSuccess(), txn.GetFailure()), writes) {
		a.read.Store(true)
		return
	}
	a.wrote.Store(true)
}

// mayHaveChanged is also true if nothing was recorded: not every connection is observed.
func (a *attempt) mayHaveChanged() bool {
	return a.wrote.Load() || !a.read.Load() && !a.unconnected.Load()
}
