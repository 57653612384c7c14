// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"

	"google.golang.org/grpc"
)

// withoutRetry makes a failed send end its stream. Otherwise gRPC repeats a stream that no
// server has seen on the next connection, after its sender has given up: etcd's client
// would renew no lease on it any more.
func withoutRetry(ctx context.Context, d *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption) (grpc.ClientStream, error) {
	if d.ClientStreams {
		o = append(o[:len(o):len(o)], grpc.MaxRetryRPCBufferSize(0))
	}
	return open(ctx, d, conn, method, o...)
}
