// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// clockedMember is a member without a network, for tests with a clock of their own. It
// has one key.
type clockedMember struct {
	testing.TB
	grpc.ClientConnInterface

	hangs    bool // answers nothing
	revision int64
	rights   uint64
	requests atomic.Int64 // that it has received
}

type clockedWatch struct {
	grpc.ClientStream
	member    *clockedMember
	ctx       context.Context
	responses chan *pb.WatchResponse
	watchers  int64
}

func (m *clockedMember) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: 7, MemberId: 42, Revision: m.revision, RaftTerm: 3}
}

func encoded(t testing.TB, m proto.Message) *message {
	b, err := proto.Marshal(m)
	if err != nil {
		t.Error(err)
	}
	return &message{mem.BufferSlice{mem.SliceBuffer(b)}}
}

func (m *clockedMember) Invoke(ctx context.Context, method string, _, response any, _ ...grpc.CallOption) error {
	m.requests.Add(1)
	if m.hangs {
		<-ctx.Done()
		return status.FromContextError(ctx.Err()).Err()
	}
	var r proto.Message = &pb.AuthStatusResponse{Header: m.header(), AuthRevision: m.rights}
	if method == pb.KV_Range_FullMethodName {
		r = &pb.RangeResponse{Header: m.header(), Count: 1, Kvs: []*mvccpb.KeyValue{{Key: []byte("k"), ModRevision: m.revision}}}
	}
	return codec{}.Unmarshal(encoded(m, r).data, response)
}

func (m *clockedMember) NewStream(ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	return &clockedWatch{member: m, ctx: ctx, responses: make(chan *pb.WatchResponse, 1000)}, nil
}

func (w *clockedWatch) SendMsg(r any) error {
	request := r.(*pb.WatchRequest)
	w.member.requests.Add(1)
	switch {
	case w.member.hangs:
	case request.GetCreateRequest() != nil:
		w.responses <- &pb.WatchResponse{Header: w.member.header(), WatchId: w.watchers, Created: true}
		w.watchers++
	case request.GetProgressRequest() != nil:
		w.responses <- &pb.WatchResponse{Header: w.member.header(), WatchId: allWatchers}
	}
	return nil
}

func (w *clockedWatch) RecvMsg(r any) error {
	select {
	case response := <-w.responses:
		*r.(*message) = *encoded(w.member, response)
		return nil
	case <-w.ctx.Done():
		return w.ctx.Err()
	}
}

// reading calls test with a member whose key has a copy, in a bubble.
func reading(t *testing.T, test func(m *clockedMember, p *Proxy, read func() *pb.RangeResponse)) {
	synctest.Test(t, func(t *testing.T) {
		m := &clockedMember{TB: t, revision: 5}
		p := New(m, Options{})
		defer p.Close(t.Context())
		request := encoded(t, &pb.RangeRequest{Key: []byte("k"), Serializable: true})
		read := func() *pb.RangeResponse {
			defer synctest.Wait()
			response := p.reads.respond(t.Context(), request)
			if response == nil {
				return nil
			}
			defer response.free()
			r := new(pb.RangeResponse)
			if err := proto.Unmarshal(response.data.Materialize(), r); err != nil {
				t.Error(err)
			}
			return r
		}
		for n := range repeatedReads {
			if m.requests.Load() > 0 {
				t.Fatalf("read %d has caused other requests", n)
			}
			if read() != nil {
				t.Fatalf("read %d was answered without a request", n+1)
			}
		}
		if read() == nil {
			t.Fatal("the range has no copy")
		}
		test(m, p, read)
	})
}

func TestReadSession_ServesNothingOlderThanItsLimit(t *testing.T) {
	reading(t, func(m *clockedMember, _ *Proxy, read func() *pb.RangeResponse) {
		m.hangs = true
		for began := time.Now(); time.Since(began) < 2*maxStaleness; time.Sleep(maxStaleness / 10) {
			if responded, age := read() != nil, time.Since(began); responded != (age <= maxStaleness) {
				t.Fatalf("answered after %v: %v", age, responded)
			}
		}
		m.hangs = false
		time.Sleep(2 * maxStaleness) // until the last check has failed
		_ = read()
		if read() == nil {
			t.Error("no answer after the member has recovered")
		}
	})
}

func TestReadSession_ServesNothingOlderThanClientsHaveSeen(t *testing.T) {
	reading(t, func(m *clockedMember, p *Proxy, read func() *pb.RangeResponse) {
		m.revision++ // by another key
		p.responded.note(m.revision)
		if r := read(); r.GetHeader().GetRevision() != m.revision {
			t.Errorf("got %v at revision %d", r, m.revision)
		}
		m.hangs = true
		p.responded.note(m.revision + 1)
		began := time.Now()
		for range 2 {
			if r := read(); r != nil || time.Since(began) > maxProof {
				t.Errorf("got %v after %v, want a request to the member", r, time.Since(began))
			}
		}
	})
}

// The session's member may outlive its cluster, whose successor has lower revisions.
func TestReadSession_ServesNothingFromBeforeAResponseOfAnotherCluster(t *testing.T) {
	reading(t, func(m *clockedMember, p *Proxy, read func() *pb.RangeResponse) {
		p.responded.noteResponse(pb.KV_Put_FullMethodName, encoded(t, &pb.PutResponse{Header: m.header()}))
		m.hangs = true
		p.responded.noteResponse(pb.KV_Put_FullMethodName, encoded(t, &pb.PutResponse{Header: &pb.ResponseHeader{ClusterId: 8, Revision: 2}}))
		if r := read(); r != nil {
			t.Errorf("got %v, want a request to the member", r)
		}
	})
}

// Reads cause few requests, and none while there are no reads.
func TestReadSession_AsksTheMemberOnlyForReads(t *testing.T) {
	reading(t, func(m *clockedMember, p *Proxy, read func() *pb.RangeResponse) {
		before := m.requests.Load()
		for range 1000 {
			if read() == nil {
				t.Fatal("no answer")
			}
			time.Sleep(10 * time.Millisecond)
		}
		if n := m.requests.Load() - before; n > 8 { // a check and its progress each 2.5 seconds
			t.Errorf("%d requests in 10 seconds", n)
		}
		before = m.requests.Load()
		time.Sleep(maxStaleness + time.Second)
		if read() != nil {
			t.Error("a single read has caused a check")
		}
		time.Sleep(2 * maxIdle)
		synctest.Wait()
		if n := m.requests.Load() - before; n > 1 || p.reads.current() != nil { // the end of the watch
			t.Errorf("%d requests without reads; session: %v", n, p.reads.current())
		}
	})
}

func TestReadSession_EndsWhenItsMemberOrTheRightsChange(t *testing.T) {
	for name, change := range map[string]func(*clockedMember){
		"rights":  func(m *clockedMember) { m.rights++ },
		"history": func(m *clockedMember) { m.revision = 1 },
	} {
		t.Run(name, func(t *testing.T) {
			reading(t, func(m *clockedMember, p *Proxy, read func() *pb.RangeResponse) {
				change(m)
				time.Sleep(maxStaleness/2 + 1)
				_ = read() // it causes a check
				if p.reads.current() != nil {
					t.Error("the copies are still in use")
				}
			})
		})
	}
}
