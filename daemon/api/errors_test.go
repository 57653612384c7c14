// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

func TestErrors_AreEtcds(t *testing.T) {
	cases := []struct {
		fault, want error
	}{
		{kv.ErrCompacted, rpctypes.ErrGRPCCompacted},
		{fmt.Errorf("deep: %w", kv.ErrFuture), rpctypes.ErrGRPCFutureRev},
		{raft.ErrNoLeader, rpctypes.ErrGRPCNoLeader},
		{fmt.Errorf("%w: lost", raft.ErrUnknown), rpctypes.ErrGRPCTimeoutDueToLeaderFail},
		{raft.ErrTooLarge, rpctypes.ErrGRPCRequestTooLarge},
		{raft.ErrStopped, rpctypes.ErrGRPCStopped},
		{raft.ErrNotMember, rpctypes.ErrGRPCStopped},
		{kv.ErrFailed, rpctypes.ErrGRPCStopped},
		{fmt.Errorf("%w: %w", raft.ErrUnknown, context.DeadlineExceeded), rpctypes.ErrGRPCTimeout},
		{errors.New("a bug"), status.Error(codes.Internal, "a bug")},
	}
	s := startServer(t, nil)
	client := pb.NewKVClient(s.dial(t))
	for _, c := range cases {
		s.node.fail(nodeFaults{propose: c.fault, sync: c.fault})
		_, write := client.Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
		_, read := client.Range(t.Context(), &pb.RangeRequest{Key: []byte("k")})
		if write == nil || read == nil || write.Error() != c.want.Error() || read.Error() != c.want.Error() {
			t.Errorf("%v: got %v and %v, want %v", c.fault, write, read, c.want)
		}
	}
	if n := s.logged("request failed with an unknown error"); n != 2 {
		t.Errorf("the unknown error was logged %d times, want once for each request", n)
	}
}
