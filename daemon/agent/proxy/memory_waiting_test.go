// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// gatedConn delays unary calls until its gate is closed, as an election does.
type gatedConn struct {
	grpc.ClientConnInterface
	arrived, gate chan struct{}
}

func (c gatedConn) Invoke(ctx context.Context, method string, request, response any, o ...grpc.CallOption) error {
	select {
	case c.arrived <- struct{}{}:
		<-c.gate
	case <-c.gate:
	}
	return c.ClientConnInterface.Invoke(ctx, method, request, response, o...)
}

// No two responses fit together.
func TestBudget_WaitingReadsDoNotBlockEachOther(t *testing.T) {
	for _, namespace := range []string{"", "tenant/"} {
		m, b := startMember(t), NewBudget(smallMemory)
		m.put(t, namespace+"a", strings.Repeat("x", 1400<<10))
		member := gatedConn{m.conn, make(chan struct{}), make(chan struct{})}
		kv := pb.NewKVClient(startProxy(t, member, Options{Budget: b, Namespace: namespace}))
		var reads sync.WaitGroup
		for range 4 {
			reads.Go(func() {
				if r, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte(strings.Repeat("b", 100<<10))}); len(r.GetKvs()) != 1 {
					t.Errorf("namespace %q: %v", namespace, err)
				}
			})
			<-member.arrived
		}
		close(member.gate)
		b.awaitUnused(t)
		reads.Wait()
	}
}

func TestBudget_CountsADecodedRequestOnlyDuringTranslation(t *testing.T) {
	b := NewBudget(smallMemory)
	member := gatedConn{startMember(t).conn, make(chan struct{}), make(chan struct{})}
	kv := pb.NewKVClient(startProxy(t, member, Options{Budget: b, Namespace: "tenant/"}))
	request := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 100<<10)}
	var put sync.WaitGroup
	put.Go(func() { _, _ = kv.Put(t.Context(), request) })
	<-member.arrived
	if used := int(b.pools.Used()[budget.Requests]); used/len(request.Value) != 1 {
		t.Errorf("a value of %d bytes counts %d", len(request.Value), used)
	}
	close(member.gate)
	put.Wait()
}

// anonymousConn lets a member without users serve a client with a token.
type anonymousConn struct{ grpc.ClientConnInterface }

func (c anonymousConn) NewStream(ctx context.Context, d *grpc.StreamDesc, method string, o ...grpc.CallOption) (grpc.ClientStream, error) {
	return c.ClientConnInterface.NewStream(metadata.NewOutgoingContext(ctx, nil), d, method, o...)
}

func TestForward_WatchWaitsForMemoryForARevisionOfAnySize(t *testing.T) {
	m, b := startMember(t), NewBudget(smallMemory)
	for i := range 4 {
		m.put(t, fmt.Sprint("k", i), strings.Repeat("x", 500<<10))
	}
	conn := startProxy(t, anonymousConn{m.conn}, Options{Budget: b})
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "token", "x"))
	defer cancel()
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		t.Fatal(err)
	}
	w := &testWatch{TB: t, stream: stream}
	_ = stream.Send(createRequest(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true})) // receive fails too
	w.receive()
	others, sessions := b.fill(budget.Events, budget.Large), b.pools.Used()[budget.Sessions]
	if _, err := m.kv.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l")}); err != nil {
		t.Fatal(err)
	}
	testprocess.Eventually(t, "the waiting revision counts as a session", func() error {
		if used := b.pools.Used(); len(b.pools.Waiting(budget.Events)) == 0 || used[budget.Sessions] <= sessions {
			return fmt.Errorf("bytes by pool: %v", used)
		}
		return nil
	})
	others.Close()
	if n := len(w.receive().Events); n != 4 {
		t.Errorf("got %d events, want 4", n)
	}
	cancel()
	b.awaitUnused(t)
}

func TestBudget_ClosesStreamsResumablyIfTheyCannotWait(t *testing.T) {
	b := NewBudget(smallMemory)
	c := startWatchCall(t, b, b.connect("alice"))
	c.connection.Force(budget.Events, smallMemory)
	c.connection.Force(budget.Sessions, smallMemory)
	wantRefusal(t, c.sendStreamed(t.Context(), new(message)), errStreamMemory)
	wantRefusal(t, c.send(new(message)), errStreamMemory)
}

func (*modelMemberStream) Header() (metadata.MD, error) { return nil, nil }
func (*modelMemberStream) Trailer() metadata.MD         { return nil }
func (*modelProgram) SetTrailer(metadata.MD)            {}

// A client would resume its quiet watches at revisions that may have been compacted.
func TestForward_KeepsAStalledWatchStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newWatchModel(t, 0)
		defer m.close()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		p := &modelProgram{ctx: ctx, requests: make(chan *message, 1), responses: make(chan []byte)}
		p.requests <- encoded(t, createRequest(&pb.WatchCreateRequest{Key: []byte("a")}))
		down := startWatchCall(t, m.proxy.budget, m.proxy.connect())
		down.ServerStream = p
		ended := make(chan error, 1)
		go func() { ended <- m.proxy.forwardStream(pb.Watch_Watch_FullMethodName, down) }()
		<-p.responses
		for range 2 {
			m.write("a")
			time.Sleep(time.Hour) // of the test's own clock
			select {
			case <-p.responses:
			case err := <-ended:
				t.Fatal(err)
			}
		}
	})
}
