// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/reason"
)

// hangingMember responds to nothing.
type hangingMember struct {
	pb.UnimplementedKVServer
	pb.UnimplementedLeaseServer
}

func (hangingMember) Range(ctx context.Context, _ *pb.RangeRequest) (*pb.RangeResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (hangingMember) Put(ctx context.Context, _ *pb.PutRequest) (*pb.PutResponse, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (hangingMember) LeaseKeepAlive(s pb.Lease_LeaseKeepAliveServer) error {
	<-s.Context().Done()
	return s.Context().Err()
}

// startBehindHangingMember returns a connection to a proxy that changes to m at a stall.
func startBehindHangingMember(t *testing.T, m *member) *grpc.ClientConn {
	s := grpc.NewServer()
	pb.RegisterKVServer(s, hangingMember{})
	pb.RegisterLeaseServer(s, hangingMember{})
	hanging, conn := serve(t, s.Serve, s.Stop), new(switchedConn)
	conn.Store(hanging)
	return startProxy(t, conn, Options{OnStall: func() {
		conn.Store(m.conn)
		_ = hanging.Close() // its calls end
	}})
}

func TestStall_RetriesAReadAtTheNextMember(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	m.put(t, "k", "v")
	got, err := pb.NewKVClient(startBehindHangingMember(t, m)).Range(t.Context(), &pb.RangeRequest{Key: []byte("k")})
	if err != nil || got.Count != 1 {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestForward_RetriesOnlyReadsThatWereInterrupted(t *testing.T) {
	for err, want := range map[error]bool{
		status.Error(codes.Unavailable, "error reading from server: EOF"): true,
		rpctypes.ErrGRPCStopped:       true,
		rpctypes.ErrGRPCLeaderChanged: true,
		rpctypes.ErrGRPCTimeout:       false,
		rpctypes.ErrGRPCNoLeader:      true,
		rpctypes.ErrGRPCCompacted:     false,
		reason.Error(codes.Unavailable, reason.NotServing, "cleat: the agent reaches no member"): false,
	} {
		if got := wasInterrupted(err); got != want {
			t.Errorf("%v: got %v", err, got)
		}
	}
}

func TestStall_RetriesNoWrite(t *testing.T) {
	t.Parallel()
	m := startMember(t)
	before := m.Status().Applied
	_, err := pb.NewKVClient(startBehindHangingMember(t, m)).Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
	if writes := m.Status().Applied - before; status.Code(err) != codes.Unavailable || writes != 0 {
		t.Errorf("got %v, and the next member has applied %d writes", err, writes)
	}
}

// A client with a token has a stream of its own, whose messages the proxy only forwards.
func TestStall_IsReportedForAForwardedStream(t *testing.T) {
	t.Parallel()
	ctx := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, "secret")
	stream, err := pb.NewLeaseClient(startBehindHangingMember(t, startMember(t))).LeaseKeepAlive(ctx)
	if err != nil {
		t.Fatal(err)
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: 7}) // receiving returns the reason
	if _, err := stream.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("got %v", err)
	}
}

func TestStall_IsReportedForAMemberWithoutALeader(t *testing.T) {
	var reported atomic.Bool
	member := startFake(t, &fakeMember{put: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
		return nil, rpctypes.ErrGRPCNoLeader
	}})
	_, err := pb.NewKVClient(startProxy(t, member, Options{OnStall: func() { reported.Store(true) }})).Put(t.Context(), new(pb.PutRequest))
	if status.Code(err) != codes.Unavailable || !reported.Load() {
		t.Errorf("got %v, reported %v", err, reported.Load())
	}
}
