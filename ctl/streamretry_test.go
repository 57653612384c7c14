// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// breakingConn is a connection whose next write, once it is armed, waits and then fails.
type breakingConn struct {
	net.Conn
	armed         atomic.Bool
	blocked, fail chan struct{}
}

func (c *breakingConn) Write(b []byte) (int, error) {
	if !c.armed.Swap(false) {
		return c.Conn.Write(b)
	}
	close(c.blocked)
	<-c.fail
	return 0, io.ErrClosedPipe
}

// unseenStream returns a stream whose connection has broken before it wrote the headers.
// Its server responds to every request.
func unseenStream(t *testing.T, o grpc.DialOption) pb.Lease_LeaseKeepAliveClient {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		if err := s.RecvMsg(new(pb.LeaseKeepAliveRequest)); err != nil {
			return err
		}
		return s.SendMsg(new(pb.LeaseKeepAliveResponse))
	}))
	go func() { _ = server.Serve(l) }() // Stop ends it
	t.Cleanup(server.Stop)
	var last atomic.Pointer[breakingConn]
	conn, err := grpc.NewClient("passthrough:///cleat", o, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			c, err := net.Dial("tcp", l.Addr().String())
			last.Store(&breakingConn{Conn: c, blocked: make(chan struct{}), fail: make(chan struct{})})
			return last.Load(), err
		}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	open := func() pb.Lease_LeaseKeepAliveClient {
		s, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	open() // connects
	c := last.Load()
	c.armed.Store(true)
	open() // causes a write
	<-c.blocked
	open() // gRPC notices the failure with these headers, and drops those behind them
	unseen, probe := open(), open()
	close(c.fail)
	_, _ = probe.Header() // returns when they are dropped
	_ = c.Close()
	return unseen
}

func TestWithoutRetry_FailedSendEndsTheStream(t *testing.T) {
	stream := unseenStream(t, grpc.WithChainStreamInterceptor(withoutRetry))
	sent := stream.Send(new(pb.LeaseKeepAliveRequest))
	if _, err := stream.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("sending returns %v, and receiving %v; want Unavailable", sent, err)
	}
}
