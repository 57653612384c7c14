// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"context"
	"errors"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// withoutRetry makes a failed send close its stream. Otherwise gRPC retries a stream that no
// server has seen on the next connection, after its sender has given up: etcd's client
// would renew no lease on it any more.
func withoutRetry(ctx context.Context, d *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption) (grpc.ClientStream, error) {
	if d.ClientStreams {
		o = append(o[:len(o):len(o)], grpc.MaxRetryRPCBufferSize(0))
	}
	return open(ctx, d, conn, method, o...)
}

// withRenewalErrors gives a refused renewal its reason. If the member has closed the stream
// first, a send fails with io.EOF, which etcd's client returns instead of receiving the error.
func withRenewalErrors(ctx context.Context, d *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, d, conn, method, o...)
	if err != nil || method != pb.Lease_LeaseKeepAlive_FullMethodName {
		return stream, err
	}
	return renewalStream{stream}, nil
}

type renewalStream struct{ grpc.ClientStream }

func (s renewalStream) SendMsg(m any) error {
	if err := s.ClientStream.SendMsg(m); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}
