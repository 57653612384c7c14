// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// watchStream is a stream with its watchers. One goroutine sends and one receives.
type watchStream struct {
	*client
	stream pb.Watch_WatchClient

	// Under the workload's lock.
	creating []*watcher // in the order of the requests
	watchers []*watcher
	stall    time.Duration // the receiver is to stop for this long
}

// watcher is one watch of a stream. It is under the workload's lock.
type watcher struct {
	*call
	create    *pb.WatchCreateRequest
	id        int64
	next      int64 // it has all events before this revision
	canceled  bool  // by its client
	fragments []*mvccpb.Event
}

func (s *watchStream) String() string {
	return fmt.Sprintf("the watch stream of %s to %s at %v", s.user, s.target.Name, s.w.config.Now())
}

// runWatches keeps a stream open. When that ends, the next one resumes its watchers on
// any target. After the traffic has ended, a stream only waits for its events.
func (c *client) runWatches(slot int) {
	var resumed []*pb.WatchCreateRequest
	c.ctx = c.w.lifetime
	for c.sleep(c.upTo(500 * time.Millisecond)) {
		s := &watchStream{client: c.fork()}
		s.run(slot, resumed)
		c.w.locked(func() {
			if c.w.streams[slot] = nil; s.stream != nil {
				resumed = s.leftLocked()
			}
		})
	}
}

// leftLocked returns the requests that resume the watchers of a stream that has ended.
func (s *watchStream) leftLocked() (requests []*pb.WatchCreateRequest) {
	for _, v := range slices.Concat(s.watchers, s.creating) {
		if r := proto.CloneOf(v.create); !v.canceled {
			r.StartRevision, r.WatchId = v.next, 0
			requests = append(requests, r)
		}
	}
	return requests
}

func (s *watchStream) run(slot int, resumed []*pb.WatchCreateRequest) {
	w := s.w
	ctx, cancel := context.WithCancel(s.context())
	defer cancel()
	var err error
	if s.stream, err = pb.NewWatchClient(s.conn).Watch(ctx); err != nil {
		return
	}
	s.ctx = ctx
	receiver, done := s.fork(), make(chan struct{})
	go func() {
		defer close(done)
		defer cancel()
		s.receive(receiver)
	}()
	for _, r := range resumed {
		s.create(r)
		w.config.Reach(reachResumed)
	}
	w.locked(func() { w.streams[slot] = s })
	pace := pick(s.Rand, 300*time.Millisecond, time.Second, 4*time.Second)
	for steps := 10 + s.IntN(150); s.sleep(s.upTo(2 * pace)); steps-- {
		if w.traffic.Err() != nil {
			s.requestProgress()
			continue
		}
		if steps == 0 {
			break
		}
		s.awaitBurst(pace)
		for s.step(); s.chance(40); {
			s.step()
		}
	}
	cancel()
	<-done
}

// watchBriefly has a few watchers on a stream that nobody resumes.
func (c *client) watchBriefly() {
	ctx, cancel := context.WithTimeout(c.context(), c.upTo(3*time.Second))
	defer cancel()
	stream, err := pb.NewWatchClient(c.conn).Watch(ctx)
	if err != nil {
		return
	}
	s, receiver := &watchStream{client: c, stream: stream}, c.fork()
	for range 1 + c.IntN(3) {
		s.create(s.watchRequest())
	}
	s.receive(receiver)
}

// awaitBurst delays a step until the next burst, so that watchers race with events.
func (s *watchStream) awaitBurst(limit time.Duration) {
	select {
	case <-s.w.nextBurst():
		s.sleep(s.upTo(pick(s.Rand, time.Millisecond, 10*time.Millisecond, 50*time.Millisecond)))
	case <-time.After(limit):
	case <-s.ctx.Done():
	}
}

func (s *watchStream) step() {
	var some *watcher
	var count int
	s.w.locked(func() {
		if count = len(s.watchers) + len(s.creating); len(s.watchers) > 0 {
			some = pick(s.Rand, s.watchers...)
		}
	})
	switch n := s.IntN(20); {
	case n < 8 && count < 6:
		s.create(s.watchRequest())
	case n < 11 && some != nil:
		s.w.locked(func() { some.canceled = true })
		s.cancel(some.id)
	case n == 19:
		s.w.locked(func() { s.stall = s.upTo(pick(s.Rand, time.Second, 20*time.Second)) })
	default:
		s.requestProgress()
	}
}

func (s *watchStream) watchRequest() *pb.WatchCreateRequest {
	keys := s.span()
	r := &pb.WatchCreateRequest{PrevKv: s.chance(40), Fragment: s.chance(30), ProgressNotify: s.chance(40)}
	if s.chance(50) { // the same as others have, which an agent shares
		keys, r.PrevKv = s.confine(pick(s.Rand, allKeys, span{[]byte("a"), []byte("c")})), s.w.config.Seed%2 == 0
	} else if s.chance(30) {
		r.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_FilterType(s.IntN(2))}
	}
	if granted := s.granted(); len(granted) > 0 && s.chance(70) {
		p := pick(s.Rand, granted...)
		keys = span{p.Key, p.RangeEnd}
	}
	r.Key, r.RangeEnd = keys.key, keys.end
	if s.chance(60) {
		revision := s.now().revision
		r.StartRevision = max(pick(s.Rand, s.someRevision(), s.someRevision(), revision+1, revision+s.Int64N(30)), revision-300)
	}
	if s.chance(20) {
		r.WatchId = 1000 + s.Int64N(1<<40)
	}
	return r
}

// Errors of sending also end the receiver, so these methods ignore them.

func (s *watchStream) create(r *pb.WatchCreateRequest) {
	v := &watcher{call: s.newCall(pb.Watch_Watch_FullMethodName, r), create: r, next: r.StartRevision}
	s.w.locked(func() { s.creating = append(s.creating, v) })
	_ = s.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}})
}

func (s *watchStream) cancel(id int64) {
	_ = s.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}})
}

func (s *watchStream) requestProgress() {
	_ = s.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: new(pb.WatchProgressRequest)}})
}

func (s *watchStream) receive(receiver *client) {
	for {
		r, err := s.stream.Recv()
		if err != nil || !s.w.verify(ruleWatch, s, func() string { return s.acceptLocked(r) }) {
			return
		}
		var stall time.Duration
		s.w.locked(func() { stall, s.stall = s.stall, 0 })
		if stall > 0 {
			receiver.sleep(stall)
		}
	}
}
