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
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/tap"

	"github.com/cleatd/cleat/internal/testprocess"
)

// fill charges an account until it refuses a class.
func (a *account) fill(c *class) {
	for a.take(c, 1<<10) {
	}
}

func TestBudget_HugeRevisionLeavesRoomForOthers(t *testing.T) {
	b := NewBudget(smallMemory)
	tenant := b.all.open(3)
	slow, huge := tenant.open(2), &watchResponse{fields: make([]byte, smallMemory)}
	if !slow.admits(huge) {
		t.Fatal("a revision is refused for its size")
	}
	slow.pin(huge)
	for name, a := range map[string]*account{"the connection": slow, "the tenant": tenant.open(2), "another tenant": b.all.open(3).open(2)} {
		if !a.take(forSmall, smallMessageBytes) || !a.take(forLarge, 100<<10) || !a.admits(new(watchResponse)) {
			t.Errorf("%s is refused", name)
		}
	}
}

func TestBudget_UnreadEventsLeaveRoomForSmallRequests(t *testing.T) {
	b := NewBudget(smallMemory)
	for range 8 {
		slow := b.all.open(3).open(2)
		for _, size := range []int{1 << 20, 1 << 10} {
			for r := (watchResponse{fields: make([]byte, size)}); slow.admits(&r); {
				slow.pin(new(r))
			}
		}
		if !slow.take(forSmall, smallMessageBytes) {
			t.Fatal("a small request is refused")
		}
	}
}

func TestBudget_NoAccountExhaustsAClassOfItsParent(t *testing.T) {
	classes := []*class{forCalls, forWatchers, forSmall, forEvents, forLarge, forWaiting}
	for _, filled := range classes {
		for _, wanted := range classes {
			b := NewBudget(smallMemory)
			tenant := b.all.open(3)
			tenant.open(2).fill(filled)
			if !tenant.open(2).take(wanted, streamWindow) {
				t.Errorf("a connection full of class %d denies class %d to another", filled.index, wanted.index)
			}
			tenant.fill(filled)
			if !b.all.open(3).open(2).take(wanted, streamWindow) {
				t.Errorf("a tenant full of class %d denies class %d to another", filled.index, wanted.index)
			}
		}
	}
}

// resetStream drops a message as gRPC does if the client has just canceled the call.
type resetStream struct {
	grpc.ServerStream
	cancel func()
}

func (s resetStream) SendMsg(m any) error {
	s.cancel()
	m.(*message).data.Ref()
	return nil
}

func TestBudget_IsReleasedWhenGRPCDropsAResponse(t *testing.T) {
	b := NewBudget(smallMemory)
	ctx, cancel := context.WithCancel(t.Context())
	c := newCall(ctx, b.all.open(2))
	c.ServerStream = resetStream{cancel: cancel}
	if err := c.send(new(message)); err != nil {
		t.Fatal(err)
	}
	if err := c.sendEvents(new(message), new(watchResponse)); err != nil {
		t.Fatal(err)
	}
	b.awaitUnused(t)
}

// countingConn counts the unary calls that have returned.
type countingConn struct {
	grpc.ClientConnInterface
	calls atomic.Int64
}

func (c *countingConn) Invoke(ctx context.Context, method string, request, reply any, o ...grpc.CallOption) error {
	defer c.calls.Add(1)
	return c.ClientConnInterface.Invoke(ctx, method, request, reply, o...)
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
	others := b.all.open(4)
	others.fill(forLarge)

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
	others.close()
	reads.Wait()
	b.awaitUnused(t)
}

func TestBudget_ManyKeepAlivesAreNoLargeMessage(t *testing.T) {
	b := NewBudget(smallMemory)
	b.all.open(4).fill(forLarge)
	connection := newMeter(nil, b.all.open(2))
	ctx, cancel := context.WithCancel(peer.NewContext(t.Context(), &peer.Peer{LocalAddr: meterAddr{meter: connection}}))
	defer cancel()
	ctx, err := admitCall(ctx, &tap.Info{FullMethodName: pb.Lease_LeaseKeepAlive_FullMethodName})
	if err != nil {
		t.Fatal(err)
	}
	for range requestWindow / 16 {
		if err := ctx.Value(callKey{}).(*call).charge(16, false); err != nil {
			t.Fatal(err)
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
func TestBudget_CompressedRenewalsStaySmallMessages(t *testing.T) {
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
	others := b.all.open(4)
	defer others.close()
	others.force(forLarge, others.limit(forLarge))
	renewals, err := leases.LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for i := range 200 { // their padding exceeds requestWindow + smallMessageBytes
		_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}) // Recv has the error
		if _, err := renewals.Recv(); err != nil {
			t.Fatalf("renewal %d: %v", i, err)
		}
	}
}
