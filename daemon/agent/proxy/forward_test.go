// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/internal/accept"
)

// fakeMember answers what a test tells it to.
type fakeMember struct {
	pb.UnimplementedKVServer
	pb.UnimplementedMaintenanceServer
	pb.UnimplementedLeaseServer
	put       func(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error)
	snapshot  func(stream pb.Maintenance_SnapshotServer) error
	keepAlive func(stream pb.Lease_LeaseKeepAliveServer) error
}

func (m *fakeMember) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	return m.put(ctx, r)
}

func (m *fakeMember) Snapshot(_ *pb.SnapshotRequest, stream pb.Maintenance_SnapshotServer) error {
	return m.snapshot(stream)
}

func (m *fakeMember) LeaseKeepAlive(stream pb.Lease_LeaseKeepAliveServer) error {
	return m.keepAlive(stream)
}

// serve runs a server in this process until the test ends, and returns a
// connection to it.
func serve(t testing.TB, run func(net.Listener) error, stop func()) *grpc.ClientConn {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- run(l) }()
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = conn.Close()
		stop()
		if err := <-done; err != nil {
			t.Errorf("serve: %v", err)
		}
	})
	return conn
}

// startProxy returns a connection to a proxy in front of a member.
func startProxy(t testing.TB, member grpc.ClientConnInterface, o Options) *grpc.ClientConn {
	t.Helper()
	p := New(member, o)
	return serve(t, p.Serve, func() { p.Close(t.Context()) })
}

func startFake(t testing.TB, m *fakeMember) *grpc.ClientConn {
	t.Helper()
	s := grpc.NewServer(grpc.MaxRecvMsgSize(64 << 20))
	pb.RegisterKVServer(s, m)
	pb.RegisterMaintenanceServer(s, m)
	pb.RegisterLeaseServer(s, m)
	return serve(t, s.Serve, s.Stop)
}

func TestForward_PassesMetadataDeadlineAndStatus(t *testing.T) {
	refusal, err := status.New(codes.FailedPrecondition, "not now").WithDetails(durationpb.New(time.Second))
	if err != nil {
		t.Fatal(err)
	}
	var refuse bool
	var got metadata.MD
	var left time.Duration
	conn := startProxy(t, startFake(t, &fakeMember{put: func(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
		got, _ = metadata.FromIncomingContext(ctx)
		deadline, _ := ctx.Deadline()
		left = time.Until(deadline)
		_ = grpc.SetHeader(ctx, metadata.Pairs("from", "member"))
		_ = grpc.SetTrailer(ctx, metadata.Pairs("last", "word"))
		if refuse {
			return nil, refusal.Err()
		}
		return &pb.PutResponse{PrevKv: nil, Header: &pb.ResponseHeader{Revision: int64(len(r.Value))}}, nil
	}}), Options{})
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, "secret", rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)

	var header, trailer metadata.MD
	response, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 8<<20)}, grpc.Header(&header), grpc.Trailer(&trailer))
	if err != nil || response.Header.Revision != 8<<20 {
		t.Fatalf("got %v, %v", response, err)
	}
	if !slices.Equal(got.Get("token"), []string{"secret"}) || !slices.Equal(got.Get("hasleader"), []string{"true"}) {
		t.Errorf("the member got the metadata %v", got)
	}
	if left <= time.Minute || left > time.Hour {
		t.Errorf("the member got a deadline in %v", left)
	}
	if !slices.Equal(header.Get("from"), []string{"member"}) || !slices.Equal(trailer.Get("last"), []string{"word"}) {
		t.Errorf("the client got header %v, trailer %v", header, trailer)
	}
	refuse = true
	_, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("k")})
	if s := status.Convert(err); s.Code() != codes.FailedPrecondition || s.Message() != "not now" || len(s.Details()) != 1 {
		t.Errorf("got %v with %v", err, s.Details())
	}
}

// A client that does not read must stop the member, and not fill the proxy.
func TestForward_HoldsBackStreamOfClientThatDoesNotRead(t *testing.T) {
	const blob, most = 1 << 20, 64
	sent := make(chan struct{}, 10*most)
	finish := errors.New("sent everything")
	conn := startProxy(t, startFake(t, &fakeMember{snapshot: func(stream pb.Maintenance_SnapshotServer) error {
		for range most {
			if err := stream.Send(&pb.SnapshotResponse{Blob: make([]byte, blob)}); err != nil {
				return err
			}
			sent <- struct{}{}
		}
		return status.Error(codes.DataLoss, finish.Error())
	}}), Options{})
	stream, err := pb.NewMaintenanceClient(conn).Snapshot(t.Context(), &pb.SnapshotRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for received := range most {
		if r, err := stream.Recv(); err != nil || len(r.Blob) != blob {
			t.Fatalf("blob %d: %v", received, err)
		}
		if ahead := len(sent) - received; ahead > 10 {
			t.Fatalf("the member is %d blobs ahead of the client", ahead)
		}
	}
	if _, err := stream.Recv(); status.Code(err) != codes.DataLoss {
		t.Errorf("got %v", err)
	}
}

func TestForward_EndsStreamWithItsClient(t *testing.T) {
	ended := make(chan error, 2)
	conn := startProxy(t, startFake(t, &fakeMember{keepAlive: func(stream pb.Lease_LeaseKeepAliveServer) error {
		for {
			r, err := stream.Recv()
			if err != nil {
				ended <- err
				return nil
			}
			if err := stream.Send(&pb.LeaseKeepAliveResponse{ID: r.ID, TTL: 5}); err != nil {
				return err
			}
		}
	}}), Options{})
	for _, halfClose := range []bool{true, false} {
		// Keep-alives of a program with a token are forwarded as they are.
		ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, "secret"))
		defer cancel()
		stream, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: 7}); err != nil {
			t.Fatal(err)
		}
		if r, err := stream.Recv(); err != nil || r.ID != 7 {
			t.Fatalf("got %v, %v", r, err)
		}
		if !halfClose {
			cancel()
			if err := <-ended; status.Code(err) != codes.Canceled {
				t.Errorf("the member's stream ended with %v", err)
			}
			continue
		}
		if err := stream.CloseSend(); err != nil {
			t.Fatal(err)
		}
		if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
			t.Errorf("got %v, want the end of the stream", err)
		}
		if err := <-ended; !errors.Is(err, io.EOF) {
			t.Errorf("the member's stream ended with %v", err)
		}
	}
}

// Close answers running requests, and ends streams with an error after which
// clients try again.
func TestProxy_CloseDrains(t *testing.T) {
	started, response := make(chan struct{}), make(chan struct{})
	member := startFake(t, &fakeMember{
		put: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
			close(started)
			<-response
			return &pb.PutResponse{}, nil
		},
		keepAlive: func(stream pb.Lease_LeaseKeepAliveServer) error {
			<-stream.Context().Done()
			return nil
		},
	})
	p := New(member, Options{})
	listener := accept.NewHandoff("test")
	served := make(chan error, 2)
	go func() { served <- p.Serve(listener) }()
	conn := serve(t, p.Serve, func() {})
	stream, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	put := make(chan error, 1)
	go func() {
		_, err := pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
		put <- err
	}()
	<-started
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		p.Close(t.Context())
	}()
	if _, err := stream.Recv(); status.Convert(err).Message() != rpctypes.ErrGRPCStopped.(interface{ GRPCStatus() *status.Status }).GRPCStatus().Message() {
		t.Errorf("the stream ended with %v", err)
	}
	close(response)
	if err := <-put; err != nil {
		t.Errorf("the running request got %v", err)
	}
	<-closed
	if err := <-served; err != nil {
		t.Error(err)
	}
}

func sliceOf(parts ...[]byte) (s mem.BufferSlice) {
	for _, p := range parts {
		s = append(s, mem.SliceBuffer(p))
	}
	return s
}

func FuzzCodec_PassesEveryMessage(f *testing.F) {
	f.Add([]byte{}, []byte("abc"))
	f.Fuzz(func(t *testing.T, first, second []byte) {
		in, out := sliceOf(first, second), new(message)
		if err := (codec{}).Unmarshal(in, out); err != nil {
			t.Fatal(err)
		}
		sent, err := codec{}.Marshal(out)
		if err != nil || !bytes.Equal(sent.Materialize(), append(slices.Clone(first), second...)) {
			t.Fatalf("got %q, %v", sent.Materialize(), err)
		}
	})
}

// replacedConn sends each request over the current connection, as an agent does.
type replacedConn struct {
	grpc.ClientConnInterface
	current atomic.Pointer[grpc.ClientConn]
}

func (c *replacedConn) Invoke(ctx context.Context, method string, request, response any, o ...grpc.CallOption) error {
	return c.current.Load().Invoke(ctx, method, request, response, o...)
}

// The agent leaves a member that has received a write. etcd's client must not send it again.
func TestForward_ClosedConnectionRepeatsNoWrite(t *testing.T) {
	var puts atomic.Int64
	next := startFake(t, &fakeMember{put: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
		puts.Add(1)
		return new(pb.PutResponse), nil
	}})
	member := new(replacedConn)
	member.current.Store(startFake(t, &fakeMember{put: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
		puts.Add(1)
		return new(pb.PutResponse), member.current.Swap(next).Close()
	}}))
	agent := startProxy(t, member, Options{})
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{agent.Target()}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := client.Put(t.Context(), "k", "v"); status.Code(err) != codes.Unavailable || puts.Load() != 1 {
		t.Errorf("got %v after %d puts, want Unavailable after one", err, puts.Load())
	}
}

// etcd's client gives up a stream that fails with Canceled, and resumes one after Unavailable.
func TestForward_ClosedConnectionMakesAStreamUnavailable(t *testing.T) {
	member := startFake(t, &fakeMember{snapshot: func(stream pb.Maintenance_SnapshotServer) error {
		err := stream.Send(new(pb.SnapshotResponse))
		<-stream.Context().Done()
		return err
	}})
	agent := startProxy(t, member, Options{})
	stream, err := pb.NewMaintenanceClient(agent).Snapshot(t.Context(), new(pb.SnapshotRequest))
	if err == nil {
		_, err = stream.Recv()
	}
	if err := errors.Join(err, member.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("got %v, want Unavailable", err)
	}
}

// A member whose clock runs faster reaches the deadline first. etcd's client must not send the write again.
func TestForward_EarlyDeadlineRepeatsNoWrite(t *testing.T) {
	var puts atomic.Int64
	member := startFake(t, &fakeMember{put: func(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
		if puts.Add(1) == 1 {
			return nil, rpctypes.ErrGRPCDeadlineExceeded
		}
		return new(pb.PutResponse), nil
	}})
	agent := startProxy(t, member, Options{})
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{agent.Target()}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	if _, err := client.Put(ctx, "k", "v"); !errors.Is(err, rpctypes.ErrTimeout) || puts.Load() != 1 {
		t.Errorf("got %v after %d puts, want a timeout after one", err, puts.Load())
	}
}
