// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"bytes"
	"cmp"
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
	usedIDs  []int64            // of all watchers that it has had
	spent    []int64            // IDs of compacted watchers, which stay in use until they are canceled
	stall    time.Duration      // the receiver is to stop for this long
	progress *pb.ResponseHeader // of the last response to a progress request
	seen     int64              // the newest revision with which a response of events began
	settled  int64              // the last revision up to which it has settled
	problem  string             // what it waits for while it settles
}

// watcher is one watch of a stream. It is under the workload's lock.
type watcher struct {
	*call
	create    *pb.WatchCreateRequest
	id        int64 // allWatchers until it is known
	next      int64 // it has all events before this revision
	seen      int64 // of the stream, at its request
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
	for c.sleep(c.upTo(2 * c.w.profile.watchPace)) {
		s := &watchStream{client: c.fork()}
		if !s.target.Agent { // twice as many go to agents, which have more code for them
			s.client = c.fork()
		}
		s.run(func() {
			for _, r := range resumed {
				s.create(r)
				c.w.config.Reach(reachResumed)
			}
			c.w.locked(func() { c.w.streams[slot] = s })
			s.live()
		})
		c.w.locked(func() {
			c.w.streams[slot] = nil
			if s.stream != nil {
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

// run opens the stream, and closes it when its sender returns.
func (s *watchStream) run(send func()) {
	ctx, cancel := context.WithCancel(s.context())
	defer cancel()
	var err error
	s.stream, err = pb.NewWatchClient(s.conn).Watch(ctx)
	if err != nil {
		return
	}
	s.ctx = ctx
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer cancel()
		s.receive()
	}()
	send()
	cancel()
	<-done
}

// live sends requests until the stream is to end: at any point, or once it has settled.
func (s *watchStream) live() {
	w := s.w
	pace := pick[time.Duration](s.Rand, 1, 3, 12) * w.profile.watchPace
	end := w.config.Now() + s.upTo(pick[time.Duration](s.Rand, 30, 100, 300)*w.profile.watchPace)
	for w.config.Now() < end && s.pause(s.upTo(2*pace), nil) {
		if s.pause(pace, w.nextBurst()) { // so that watchers race with events
			s.pause(s.upTo(pick[time.Duration](s.Rand, 1, 10, 50)*time.Millisecond), nil)
		}
		for s.step(); s.chance(50); {
			s.step()
		}
	}
	switch n := s.IntN(10); {
	case w.traffic.Err() != nil:
	case n < 6:
		s.settle(s.now().revision)
	case n < 7: // the watchers outlast the end of the requests
		_ = s.stream.CloseSend()
		s.sleep(pace)
		s.awaitEvents(s.now().revision)
		return
	}
	for w.traffic.Err() != nil && s.sleep(100*time.Millisecond) {
		if goal := s.now().revision; goal > s.settled { // only this goroutine writes it
			s.settle(goal)
		}
	}
}

// watchBriefly has a few watchers on a stream that nobody resumes.
func (c *client) watchBriefly() {
	s := &watchStream{client: c}
	ctx, cancel := context.WithTimeout(c.ctx, 3*time.Second)
	defer cancel()
	s.ctx = ctx
	s.run(func() {
		for range 1 + s.IntN(3) {
			s.create(s.watchRequest())
		}
		s.pause(s.upTo(5*c.w.profile.watchPace), nil)
		s.settle(s.now().revision)
	})
}

func (c *client) runProgressPolls() {
	for c.sleep(c.upTo(5 * c.w.profile.watchPace)) {
		c.onMember().pollProgress()
	}
}

// pollProgress requests progress again and again, as Kubernetes does for consistent reads.
// The responses race with the events of one watcher and the periodic progress of another.
func (c *client) pollProgress() {
	s := &watchStream{client: c}
	ctx, cancel := context.WithTimeout(c.ctx, 8*time.Second)
	defer cancel()
	s.ctx = ctx
	s.run(func() {
		first := s.key()[0]
		s.create(&pb.WatchCreateRequest{Key: []byte("quiet"), ProgressNotify: true})
		s.create(&pb.WatchCreateRequest{Key: []byte{first}, RangeEnd: []byte{first + 1}})
		for s.pause(time.Second, s.w.nextBurst()) {
			s.awaitProgress()
		}
	})
}

// pause waits for a duration, or until a channel is closed. It returns false if the
// stream or the traffic has ended.
func (s *watchStream) pause(d time.Duration, until <-chan struct{}) bool {
	select {
	case <-until:
	case <-time.After(d):
	case <-s.w.traffic.Done():
	case <-s.ctx.Done():
	}
	return s.w.traffic.Err() == nil && s.ctx.Err() == nil
}

func (s *watchStream) step() {
	var some *watcher
	var count int
	var spent []int64
	s.w.locked(func() {
		count = len(s.watchers) + len(s.creating)
		if len(s.watchers) > 0 {
			some = pick(s.Rand, s.watchers...)
		}
		spent, s.spent = s.spent, nil
	})
	for _, id := range spent {
		s.cancel(id)
	}
	switch n := s.IntN(20); {
	case n < 7 && count < 6:
		r := s.watchRequest()
		if some != nil && s.chance(5) {
			r.WatchId = some.id
		}
		s.create(r)
	case n < 11 && some != nil:
		s.cancel(some.id)
	case n == 19 && s.chance(50):
		s.w.locked(func() {
			s.stall = s.upTo(pick[time.Duration](s.Rand, 3, 30, 100) * min(s.w.profile.watchPace, 200*time.Millisecond))
		})
	default:
		s.requestProgress()
	}
}

func (s *watchStream) watchRequest() *pb.WatchCreateRequest {
	keys := s.span()
	r := &pb.WatchCreateRequest{StartRevision: s.startRevision(), PrevKv: s.chance(40), Fragment: s.chance(30), ProgressNotify: s.chance(40)}
	switch changed, other := s.changedAt(r.StartRevision), s.neighbour(); {
	case other != nil && s.chance(35): // an agent shares their watch
		keys, r.PrevKv, r.Filters = span{other.Key, other.RangeEnd}, other.PrevKv, other.Filters
	case changed != nil && s.chance(40):
		keys = span{key: changed}
	case s.chance(25): // only progress tells of the others' events
		keys, r.ProgressNotify = s.confine(span{key: []byte("quiet")}), true
	case s.chance(30):
		keys = s.confine(span{[]byte{'a'}, []byte{byte('b' + s.IntN(4))}})
	case s.chance(30):
		r.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_FilterType(s.IntN(2))}
	}
	if granted := s.granted(); len(granted) > 0 && s.chance(70) {
		p := pick(s.Rand, granted...)
		keys = span{p.Key, p.RangeEnd}
	}
	r.Key, r.RangeEnd = keys.key, keys.end
	if s.chance(20) {
		r.WatchId = 1000 + s.Int64N(1<<40)
	}
	return r
}

// startRevision is mostly near one end of the kept history.
func (s *watchStream) startRevision() int64 {
	now := s.now()
	switch n := s.IntN(100); {
	case n < 25:
		return 0
	case n < 26:
		return -1
	case n < 28:
		return 1 << 40
	case n < 38:
		return now.revision + 1 + s.Int64N(pick[int64](s.Rand, 1, 30))
	case n < 65:
		return max(now.revision-s.Int64N(20), 1)
	}
	return max(pick(s.Rand, now.compacted, s.someRevision()), now.revision-300, 1)
}

// neighbour returns the request of a watcher at the same target, or nil. It prefers one
// that does not read.
func (s *watchStream) neighbour() *pb.WatchCreateRequest {
	var all, stalled []*watcher
	s.w.locked(func() {
		for _, o := range s.w.streams {
			if o == nil || o.target != s.target || o.prefix != s.prefix {
				continue
			}
			all = append(all, o.watchers...)
			if o.stall > 0 {
				stalled = append(stalled, o.watchers...)
			}
		}
	})
	all = append(all, slices.Repeat(stalled, 4)...)
	if len(all) == 0 {
		return nil
	}
	return pick(s.Rand, all...).create
}

// changedAt returns one of the client's keys that a revision has changed, or nil.
func (s *watchStream) changedAt(revision int64) (key []byte) {
	s.w.locked(func() {
		if revision > 1 && revision <= s.w.revision() {
			key = pick(s.Rand, s.w.changes[revision].kvs...).Key
		}
	})
	if len(key) <= len(s.prefix) || !bytes.HasPrefix(key, []byte(s.prefix)) {
		return nil
	}
	return key
}

// Errors of sending also end the receiver, so these methods ignore them.

func (s *watchStream) create(r *pb.WatchCreateRequest) {
	v := &watcher{call: s.newCall(pb.Watch_Watch_FullMethodName, r), create: r, id: cmp.Or(r.WatchId, allWatchers), next: r.StartRevision}
	s.w.locked(func() { s.creating, v.seen = append(s.creating, v), s.seen })
	_ = s.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}})
}

func (s *watchStream) cancel(id int64) {
	s.w.locked(func() {
		for _, v := range slices.Concat(s.watchers, s.creating) {
			v.canceled = v.canceled || v.id == id
		}
	})
	_ = s.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}})
}

func (s *watchStream) requestProgress() {
	_ = s.stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: new(pb.WatchProgressRequest)}})
}

func (s *watchStream) receive() {
	for worked := s.w.config.Now(); ; {
		before := s.w.config.Now()
		r, err := s.stream.Recv()
		if err != nil {
			s.noteBreak(worked, err)
			return
		}
		if now := s.w.config.Now(); now > before { // it was not buffered
			worked = now
		}
		if !s.w.verify(ruleWatch, s, func() string { return s.acceptLocked(r) }) {
			return
		}
		var stall time.Duration
		s.w.locked(func() { stall = s.stall })
		if stall > 0 {
			s.pause(stall, nil)
			s.w.locked(func() { s.stall = 0 })
		}
	}
}
