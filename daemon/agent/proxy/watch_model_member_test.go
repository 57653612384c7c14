// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"slices"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// modelHistory is what a cluster has committed.
type modelHistory struct {
	cluster   uint64
	keys      []string // by revision; the first two are empty
	compacted int64
}

func (h *modelHistory) revision() int64 { return int64(len(h.keys) - 1) }

// modelMember serves watches of single keys without a network, by the rules of a member.
type modelMember struct {
	t testing.TB

	mu      sync.Mutex // guards the fields below, the history and the streams
	changed *sync.Cond
	history *modelHistory
	applied int64 // the member's revision; it may lag behind the history
	link    int   // streams of earlier links are broken
	slow    bool  // responses are held back
	streams int   // how many are open
}

// change changes the member and wakes its streams.
func (m *modelMember) change(do func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	do()
	m.changed.Broadcast()
}

func (m *modelMember) header(revision int64) *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: m.history.cluster, MemberId: 42, Revision: revision}
}

// Invoke is a linearizable read, for which the member catches up.
func (m *modelMember) Invoke(_ context.Context, _ string, _, response any, _ ...grpc.CallOption) error {
	m.change(func() {
		m.applied = m.history.revision()
		response.(*pb.AuthStatusResponse).Header = m.header(m.applied)
	})
	return nil
}

func (m *modelMember) NewStream(ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	context.AfterFunc(ctx, func() { m.change(func() { m.streams-- }) })
	m.mu.Lock()
	defer m.mu.Unlock()
	m.streams++
	return &modelMemberStream{member: m, ctx: ctx, link: m.link}, nil
}

type modelMemberStream struct {
	grpc.ClientStream
	member *modelMember
	ctx    context.Context
	link   int

	requests      []*pb.WatchRequest
	watchers      []*modelMemberWatcher
	nextID        int64
	wantsProgress bool
}

type modelMemberWatcher struct {
	id, next int64
	key      string
	progress bool
	notified int64 // the revision of the last progress notification
}

func (s *modelMemberStream) SendMsg(m any) error {
	data, err := codec{}.Marshal(m)
	if err != nil {
		return err
	}
	r := new(pb.WatchRequest)
	err = proto.Unmarshal(data.Materialize(), r)
	s.member.change(func() { s.requests = append(s.requests, r) })
	return err
}

func (s *modelMemberStream) RecvMsg(into any) error {
	m := s.member
	m.mu.Lock()
	defer m.mu.Unlock()
	for ; s.ctx.Err() == nil && s.link == m.link; m.changed.Wait() {
		if m.slow {
			continue
		}
		if r := s.nextResponse(); r != nil {
			*into.(*message) = *encoded(m.t, r)
			return nil
		}
	}
	return status.Error(codes.Unavailable, "the stream is broken")
}

func (s *modelMemberStream) nextResponse() *pb.WatchResponse {
	for len(s.requests) > 0 {
		request := s.requests[0]
		s.requests = s.requests[1:]
		if r := s.handle(request); r != nil {
			return r
		}
	}
	level := true
	for _, w := range s.watchers {
		if r := s.nextOf(w); r != nil {
			return r
		}
		level = level && w.next == s.member.applied+1
	}
	if !s.wantsProgress || !level {
		return nil
	}
	s.wantsProgress = false
	return &pb.WatchResponse{Header: s.member.header(s.member.applied), WatchId: allWatchers}
}

func (s *modelMemberStream) handle(r *pb.WatchRequest) *pb.WatchResponse {
	now := s.member.applied
	if create := r.GetCreateRequest(); create != nil {
		w := &modelMemberWatcher{id: s.nextID, next: create.StartRevision, key: string(create.Key), progress: create.ProgressNotify}
		if w.next == 0 {
			w.next = now + 1
		}
		s.nextID++
		s.watchers = append(s.watchers, w)
		return &pb.WatchResponse{Header: s.member.header(now), WatchId: w.id, Created: true}
	}
	if cancel := r.GetCancelRequest(); cancel != nil {
		s.remove(cancel.WatchId)
		return &pb.WatchResponse{Header: s.member.header(now), WatchId: cancel.WatchId, Canceled: true}
	}
	s.wantsProgress = s.wantsProgress || len(s.watchers) > 0
	return nil
}

func (s *modelMemberStream) remove(id int64) {
	s.watchers = slices.DeleteFunc(s.watchers, func(w *modelMemberWatcher) bool { return w.id == id })
}

// nextOf returns a watcher's next events, its end, or progress at every third revision.
func (s *modelMemberStream) nextOf(w *modelMemberWatcher) *pb.WatchResponse {
	m := s.member
	if w.next < m.history.compacted {
		s.remove(w.id)
		return &pb.WatchResponse{Header: m.header(0), WatchId: w.id, Canceled: true, CompactRevision: m.history.compacted}
	}
	var events []*mvccpb.Event
	for ; w.next <= m.applied && len(events) < 3; w.next++ {
		if m.history.keys[w.next] == w.key {
			events = append(events, &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte(w.key), ModRevision: w.next}})
		}
	}
	if len(events) > 0 {
		return &pb.WatchResponse{Header: m.header(w.next - 1), WatchId: w.id, Events: events}
	}
	if w.progress && w.next == m.applied+1 && m.applied%3 == 0 && w.notified != m.applied {
		w.notified = m.applied
		return &pb.WatchResponse{Header: m.header(m.applied), WatchId: w.id}
	}
	return nil
}
