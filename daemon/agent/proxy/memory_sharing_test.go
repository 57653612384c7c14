// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/tap"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestBudget_HugeRevisionLeavesRoomForOthers(t *testing.T) {
	b := NewBudget(smallMemory)
	slow := b.connect("alice")
	if !startWatchCall(t, b, slow).tryPin(&watchResponse{fields: make([]byte, smallMemory)}) {
		t.Fatal("a revision is refused for its size")
	}
	for name, a := range map[string]*budget.Account{"the connection": slow, "the tenant": b.connect("alice"), "another tenant": b.connect("bob")} {
		c := startWatchCall(t, b, a)
		if !c.charge(100<<10) || !c.tryPin(&watchResponse{fields: make([]byte, 100<<10)}) {
			t.Errorf("%s is refused", name)
		}
	}
}

func TestBudget_UnreadEventsLeaveRoomForSmallRequests(t *testing.T) {
	b := NewBudget(smallMemory)
	for i := range 8 {
		slow := startWatchCall(t, b, b.connect(fmt.Sprint(i)))
		for _, size := range []int{1 << 20, 1 << 10} {
			for r := (watchResponse{fields: make([]byte, size)}); slow.tryPin(new(r)); {
			}
		}
		slow.ServerStream = droppingStream{}
		if !startCall(t, b, slow.connection, pb.KV_Put_FullMethodName).charge(16<<10) || slow.send(new(message)) != nil {
			t.Fatal("a small request or response is refused")
		}
	}
}

func TestBudget_CallsOfOneClientLeaveRoomForOthers(t *testing.T) {
	methods := []string{pb.KV_Put_FullMethodName, pb.Watch_Watch_FullMethodName, pb.Lease_LeaseKeepAlive_FullMethodName}
	for _, filled := range methods {
		b := NewBudget(128 << 20)
		admits := func(connection *budget.Account) bool {
			_, err := newCall(t.Context(), b, connection, &tap.Info{FullMethodName: filled})
			return err == nil
		}
		for connection := b.connect("alice"); admits(connection); {
		}
		if !admits(b.connect("alice")) {
			t.Errorf("%s: a connection has left no room for another", filled)
		}
		for admits(b.connect("alice")) {
		}
		for _, wanted := range methods {
			c := startCall(t, b, b.connect("bob"), wanted)
			if !c.charge(256<<10) || !c.memory.Take(budget.Sessions, budget.Large, streamWindow) {
				t.Errorf("%s: a tenant has left no room for %s of another", filled, wanted)
			}
			c.End()
		}
	}
}

// droppingStream never frees a message, as gRPC may if the client has just canceled the call.
type droppingStream struct{ grpc.ServerStream }

func (droppingStream) SendMsg(m any) error {
	m.(*message).data.Ref()
	return nil
}

func TestBudget_IsReleasedWhenGRPCDropsAResponse(t *testing.T) {
	b := NewBudget(smallMemory)
	c := startWatchCall(t, b, b.connect("alice"))
	c.ServerStream = droppingStream{}
	for range 2 { // before and after the reset
		if err := errors.Join(c.send(new(message)), c.sendEvents(new(message), new(watchResponse))); err != nil {
			t.Fatal(err)
		}
		c.End()
		b.awaitUnused(t)
	}
}

// countingConn counts the unary calls that have returned.
type countingConn struct {
	grpc.ClientConnInterface
	calls atomic.Int64
}

func (c *countingConn) Invoke(ctx context.Context, method string, request, response any, o ...grpc.CallOption) error {
	defer c.calls.Add(1)
	return c.ClientConnInterface.Invoke(ctx, method, request, response, o...)
}

func TestBudget_ReadsWaitForMemory(t *testing.T) {
	m, b := startMember(t), NewBudget(smallMemory)
	m.put(t, "a", strings.Repeat("x", 500<<10))
	metered, err := grpc.NewClient("passthrough:///member", append(DialOptions(func(ctx context.Context, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", m.socket)
	}), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = metered.Close() })
	member := &countingConn{ClientConnInterface: metered}
	kv := pb.NewKVClient(startProxy(t, member, Options{Budget: b}))
	others := b.fill(budget.Responses, budget.Large)

	get := &pb.RangeRequest{Key: []byte("a")}
	getOp := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}}
	putOp := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("b")}}}
	nested := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: []*pb.RequestOp{putOp}}}}
	_, err = kv.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{getOp, nested}})
	wantRefusal(t, err, errResponseDropped) // a write is never repeated

	const pairs = 8
	var reads sync.WaitGroup
	for range pairs {
		reads.Go(func() {
			if r, err := kv.Range(t.Context(), get); len(r.GetKvs()) != 1 {
				t.Errorf("range: %v", err)
			}
		})
		reads.Go(func() {
			if _, err := kv.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{getOp}}); err != nil {
				t.Errorf("read-only transaction: %v", err)
			}
		})
	}
	testprocess.Eventually(t, "each read is tried once", func() error {
		if n := member.calls.Load(); n != 1+2*pairs {
			return fmt.Errorf("%d calls", n)
		}
		return nil
	})
	others.Close()
	reads.Wait()
	b.awaitUnused(t)
}

func TestBudget_ManyKeepAlivesAreNoLargeMessage(t *testing.T) {
	b := NewBudget(128 << 20)
	b.fill(budget.Requests, budget.Small)
	c := startCall(t, b, b.connect("alice"), pb.Lease_LeaseKeepAlive_FullMethodName)
	for range requestWindow / 16 {
		if err := c.Data(append([]byte{0, 0, 0, 0, 11}, make([]byte, 11)...)); err != nil || c.refused.Err() != nil {
			t.Fatal(err, context.Cause(c.refused))
		}
	}
}

// paddedGzip makes each message longer by the 500 bytes of its comment.
type paddedGzip struct{}

func (paddedGzip) Type() string { return "gzip" }

func (paddedGzip) Do(w io.Writer, p []byte) error {
	z := gzip.NewWriter(w)
	z.Comment = strings.Repeat("x", 500)
	_, err := z.Write(p)
	return errors.Join(err, z.Close())
}

// gzip makes a renewal longer, and the difference adds up on a long stream.
func TestBudget_CompressedRenewalsPassAFullPool(t *testing.T) {
	b := NewBudget(smallMemory)
	//lint:ignore SA1019 its replacement is global, and would change the other tests too
	padding := grpc.WithCompressor(paddedGzip{})
	conn, err := grpc.NewClient(startProxy(t, startMember(t).conn, Options{Budget: b}).Target(), padding, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	leases := pb.NewLeaseClient(conn)
	lease, err := leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 600})
	if err != nil {
		t.Fatal(err)
	}
	defer b.fill(budget.Requests, budget.Small).Close()
	renewals, err := leases.LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for i := range 200 { // their padding exceeds the room that is left
		_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}) // Recv has the error
		if _, err := renewals.Recv(); err != nil {
			t.Fatalf("renewal %d: %v", i, err)
		}
	}
}

// An agent does not close stalled streams, so the other's watcher would wait forever.
func TestBudget_StalledClientsLeaveRoomForAnyRevision(t *testing.T) {
	for _, size := range []int{1 << 10, 100 << 10, 1 << 20, 100 << 20} {
		for other, stalledConns := range map[string]int{"alice": 1, "bob": 20} {
			b, events := NewBudget(128<<20), watchResponse{fields: make([]byte, size)}
			for range stalledConns {
				for stalled := startWatchCall(t, b, b.connect("alice")); stalled.tryPin(new(events)); {
				}
			}
			if !startWatchCall(t, b, b.connect(other)).tryPin(&watchResponse{fields: make([]byte, 8<<20)}) {
				t.Errorf("unread events of %d bytes on %d connections of alice leave no room for %s", size, stalledConns, other)
			}
		}
	}
}

// Another connection pays for the events at first, and leaves them to the stalled ones.
func TestBudget_StalledConnectionsLeaveRoomForOneThatSharesTheirEvents(t *testing.T) {
	b := NewBudget(128 << 20)
	fast := startWatchCall(t, b, b.connect("alice"))
	for range 3 {
		stalled := startWatchCall(t, b, b.connect("alice"))
		for admitted := true; admitted; {
			events := &watchResponse{fields: make([]byte, 20<<10)}
			if !fast.tryPin(events) {
				t.Fatal("the stalled connections have left no room")
			}
			admitted = stalled.tryPin(events)
			fast.unpin(events)
		}
	}
}

// A watch stream whose client does not read holds the requests that it has queued.
func TestBudget_TinyRequestsLeaveRoomForOthers(t *testing.T) {
	b := NewBudget(128 << 20)
	var calls []*call
	for range 800 {
		calls = append(calls, startWatchCall(t, b, b.connect("alice")))
	}
	for _, c := range calls {
		for range maxQueuedWatchRequests {
			c.charge(budget.FreeBytes)
		}
	}
	startCall(t, b, b.connect("bob"), pb.KV_Put_FullMethodName)
}

func TestForward_RenewsWithATokenBesideAllTheWatchersThatFit(t *testing.T) {
	b := NewBudget(128 << 20)
	leases := pb.NewLeaseClient(startProxy(t, anonymousConn{startMember(t).conn}, Options{Budget: b}))
	defer b.fill(budget.Sessions, budget.Large).Close()
	stream, err := leases.LeaseKeepAlive(metadata.AppendToOutgoingContext(t.Context(), "token", "x"))
	if err != nil {
		t.Fatal(err)
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: 7}) // Recv has the error
	if _, err := stream.Recv(); err != nil {
		t.Error(err)
	}
}
