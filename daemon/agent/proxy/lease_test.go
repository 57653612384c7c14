// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// answerRenewals answers requests with what renew returns.
func respondToRenewals(renew func(ctx context.Context, lease int64) (ttl int64, err error)) func(pb.Lease_LeaseKeepAliveServer) error {
	return func(stream pb.Lease_LeaseKeepAliveServer) error {
		for {
			r, err := stream.Recv()
			if err != nil {
				return err
			}
			ttl, err := renew(stream.Context(), r.ID)
			if err != nil {
				return err
			}
			if err := stream.Send(&pb.LeaseKeepAliveResponse{ID: r.ID, TTL: ttl}); err != nil {
				return err
			}
		}
	}
}

type testKeepAlive struct {
	testing.TB
	pb.Lease_LeaseKeepAliveClient
}

func startKeepAlive(t testing.TB, conn *grpc.ClientConn) testKeepAlive {
	t.Helper()
	stream, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return testKeepAlive{t, stream}
}

func (k testKeepAlive) ask(leases ...int64) {
	k.Helper()
	for _, id := range leases {
		if err := k.Send(&pb.LeaseKeepAliveRequest{ID: id}); err != nil {
			k.Fatal(err)
		}
	}
}

func (k testKeepAlive) want(lease, ttl int64) {
	k.Helper()
	if r, err := k.Recv(); err != nil || r.ID != lease || r.TTL != ttl {
		k.Errorf("got %v, %v; want lease %d with %d seconds", r, err, lease, ttl)
	}
}

// A request that comes while a renewal is under way gets the next one: the lease may
// have been renewed before the request.
func TestKeepAlive_OneRenewalServesAllThatWait(t *testing.T) {
	var renewed atomic.Int64
	sent, response := make(chan struct{}, 10), make(chan struct{})
	p := New(startFake(t, &fakeMember{keepAlive: respondToRenewals(func(context.Context, int64) (int64, error) {
		sent <- struct{}{}
		<-response
		return 10 + renewed.Add(1), nil
	})}), Options{})
	defer p.Close(t.Context())
	begin := func() *renewal {
		n, err := p.renewals.begin(7, false)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	first := begin()
	<-sent
	next := begin()
	if next == first {
		t.Error("a request got an answer that may be older")
	}
	for range 100 {
		if begin() != next {
			t.Fatal("requests that wait do not share a renewal")
		}
	}
	close(response)
	<-next.done
	if n := renewed.Load(); n != 2 || bytes.Equal(first.response, next.response) {
		t.Errorf("the member renewed %d times, with the answers %x and %x", n, first.response, next.response)
	}
}

// Answers come in the order of the requests, and the end of one lease's stream at
// the member ends only the program that asked for it.
func TestKeepAlive_ErrorBelongsToOneLease(t *testing.T) {
	conn := startProxy(t, startFake(t, &fakeMember{keepAlive: respondToRenewals(func(_ context.Context, id int64) (int64, error) {
		if id == 13 {
			return 0, rpctypes.ErrGRPCPermissionDenied
		}
		return id % 3, nil // 0: it has expired
	})}), Options{})
	var programs sync.WaitGroup
	for i := range int64(20) {
		k := startKeepAlive(t, conn)
		programs.Go(func() {
			for range 10 {
				for id := range int64(10) {
					k.ask(100*i + id)
				}
				for id := range int64(10) {
					k.want(100*i+id, (100*i+id)%3)
				}
			}
			k.ask(1, 13)
			k.want(1, 1)
			if _, err := k.Recv(); status.Code(err) != codes.PermissionDenied {
				t.Errorf("got %v, want a refusal", err)
			}
		})
	}
	programs.Wait()
}

// While no member can be reached, a program waits for its response; it need not try
// again itself.
func TestKeepAlive_ContinuesAtTheNextMember(t *testing.T) {
	m := startMember(t)
	if _, err := pb.NewLeaseClient(m.direct).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: 60}); err != nil {
		t.Fatal(err)
	}
	k := startKeepAlive(t, startProxy(t, m.conn, Options{}))
	for range 10 {
		k.ask(7)
		k.want(7, 60)
		m.setDown(true)
		k.ask(7)
		m.setDown(false)
		k.want(7, 60)
	}
}

// switchedConn leads to one member after the other.
type switchedConn struct {
	atomic.Pointer[grpc.ClientConn]
}

func (c *switchedConn) Invoke(ctx context.Context, method string, args, response any, o ...grpc.CallOption) error {
	return c.Load().Invoke(ctx, method, args, response, o...)
}

func (c *switchedConn) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, o ...grpc.CallOption) (grpc.ClientStream, error) {
	return c.Load().NewStream(ctx, d, method, o...)
}

// A member that hangs is reported, so that leases are renewed elsewhere in time.
func TestKeepAlive_ReportsAMemberThatHangs(t *testing.T) {
	t.Parallel()
	hanging := startFake(t, &fakeMember{
		keepAlive: respondToRenewals(func(ctx context.Context, _ int64) (int64, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		}),
	})
	healthy := startFake(t, &fakeMember{keepAlive: respondToRenewals(func(context.Context, int64) (int64, error) { return 10, nil })})
	conn := new(switchedConn)
	conn.Store(hanging)
	k := startKeepAlive(t, startProxy(t, conn, Options{OnStall: func() {
		conn.Store(healthy)
		_ = hanging.Close() // its streams end
	}}))
	k.ask(7)
	k.want(7, 10)
}
