// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"container/list"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// maxStaleness is how old the state may be that a cached read returns. With a healthy
	// member, it is milliseconds old.
	maxStaleness = 5 * time.Second
	// maxProof is how long a read waits for the proof that its range is new enough.
	maxProof = 100 * time.Millisecond

	// maxRangeBytes and maxSessionBytes limit the memory of a copy, and of all.
	maxRangeBytes   = 4 << 20
	maxSessionBytes = 32 << 20

	// A copy is evicted if nobody reads it for maxIdle, or between maxUnreadChanges
	// responses with changes.
	maxIdle          = time.Minute
	maxUnreadChanges = 100

	// maxQueuedCopies is how many ranges wait for their first read.
	maxQueuedCopies = 64
)

var (
	errUnused  = errors.New("proxy: no client repeats reads")
	errMember  = errors.New("proxy: requests go to another member now")
	errRights  = errors.New("proxy: users or roles have changed")
	errHistory = errors.New("proxy: the cluster has begun a new history")
)

// readSession keeps copies of ranges current by a watch stream:
//
//	add ── one read of the range at revision R ── watch from R+1 ── open: reads are served
//
// A copy has all changes up to its revision. An event raises the revision of its copy, and
// the response to a progress request raises that of all copies. A check is a linearizable
// request for the cluster's revision and the auth revision. A copy that has reached the
// cluster's revision is as new as the check. Only reads cause checks and progress requests.
type readSession struct {
	proxy *Proxy

	// mu guards the fields below and all copies.
	mu       sync.Mutex
	ended    bool
	copies   map[rangeKey]*rangeCopy
	recent   list.List // the copies, the most recently read first
	bytes    int
	open     map[int64]*rangeCopy // by watch ID
	creating []*rangeCopy         // copies whose watches await a response, in request order
	requests []*pb.WatchRequest
	lastRead time.Time

	header         *pb.ResponseHeader // the last response header from the member
	rights         rights
	checked        time.Time     // when the last successful check began
	revision       int64         // the cluster's revision in that check; covers all commits before it began
	checkBegan     time.Time     // when the check in flight began; zero if there is none
	checkFailed    time.Time     // when the last check failed; zero if it succeeded
	progressAsked  time.Time     // when the progress request in flight was sent; zero if there is none
	progressKnown  time.Time     // when the last progress request that has a response was sent
	changed        chan struct{} // closed at the next change of the fields above; nil if nobody waits
	queued, checks chan struct{} // hold a value if there are requests, or if a check is due
	fills          chan *rangeCopy
}

// rights holds the revision of the permissions that the member checks reads against.
type rights struct {
	enabled  bool
	revision uint64
}

// rangeCopy is the copy of a range. If it is closed, the member serves all reads.
type rangeCopy struct {
	key      rangeKey
	place    *list.Element
	lastRead time.Time
	closed   bool

	open     bool // the member has a watch for it
	id       int64
	records  records
	lent     bool  // a reader has records, which must not be changed
	revision int64 // all changes up to it are in records
	bytes    int
	unread   int // responses with changes since lastRead
}

func newReadSession(p *Proxy) *readSession {
	return &readSession{
		proxy: p, copies: map[rangeKey]*rangeCopy{}, open: map[int64]*rangeCopy{},
		queued: make(chan struct{}, 1), checks: make(chan struct{}, 1), fills: make(chan *rangeCopy, maxQueuedCopies),
	}
}

// run returns when the copies are not kept current any more.
func (s *readSession) run(ctx context.Context) error {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer s.end()
	// The stream is older than the first check and all copies. So if the member
	// restarts, the stream ends before a copy is open.
	up, err := s.proxy.openWatch(ctx, false)
	if err != nil {
		return err
	}
	if err := s.check(ctx); err != nil {
		return err
	}
	tasks.Go(func() { cancel(s.send(ctx, up)) })
	tasks.Go(func() { cancel(s.runChecks(ctx)) })
	tasks.Go(func() { cancel(s.fillCopies(ctx)) })
	for {
		r, err := s.proxy.receiveWatch(up)
		if err == nil {
			err = s.receive(r)
		}
		if cause := context.Cause(ctx); cause != nil {
			return cause
		}
		if err != nil {
			return err
		}
	}
}

func (s *readSession) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	s.notify()
}

func (s *readSession) notify() {
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// send sends requests to the member, and evicts copies that nobody reads.
func (s *readSession) send(ctx context.Context, up grpc.ClientStream) error {
	tick := time.NewTicker(maxIdle / 2)
	defer tick.Stop()
	for {
		select {
		case <-s.queued:
		case <-tick.C:
			if !s.removeIdle() {
				return errUnused
			}
		case <-ctx.Done():
			return ctx.Err()
		}
		s.mu.Lock()
		requests := s.requests
		s.requests = nil
		s.mu.Unlock()
		for _, r := range requests {
			if err := up.SendMsg(r); err != nil {
				return err
			}
		}
	}
}

// removeIdle reports whether copies are left.
func (s *readSession) removeIdle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.recent.Len() > 0 {
		oldest := s.recent.Back().Value.(*rangeCopy)
		if time.Since(oldest.lastRead) < maxIdle {
			return true
		}
		s.remove(oldest)
	}
	return false
}

func (s *readSession) receive(r *watchResponse) error {
	header := headerOf(r.header)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isMember(header) {
		return errMember
	}
	s.header = header
	defer s.notify()
	if r.created {
		return s.receiveCreated(r)
	}
	if r.id == allWatchers {
		s.progressKnown, s.progressAsked = s.progressAsked, time.Time{}
		for _, c := range s.open {
			c.revision = max(c.revision, r.revision)
		}
		return nil
	}
	c := s.open[r.id]
	switch {
	case c == nil: // closed
	case r.canceled: // its next events were compacted, or its permission was revoked
		s.remove(c)
	default:
		return s.apply(c, r)
	}
	return nil
}

func (s *readSession) receiveCreated(r *watchResponse) error {
	if len(s.creating) == 0 {
		return errMalformed
	}
	c := s.creating[0]
	s.creating = s.creating[1:]
	switch {
	case r.canceled: // the member refuses it
		s.remove(c)
	case c.closed:
		s.request(cancelRequest(r.id))
	default:
		c.open, c.id = true, r.id
		s.open[r.id] = c
	}
	return nil
}

// apply changes a copy by the events of a response, which has all of its revisions.
func (s *readSession) apply(c *rangeCopy, r *watchResponse) error {
	c.unread++
	if c.unread > maxUnreadChanges {
		s.remove(c)
		return nil
	}
	all, grown := c.records, 0
	if c.lent {
		all = slices.Clone(all)
	}
	for i := range r.events {
		next, growth, err := all.apply(r.event(i))
		if err != nil {
			return err
		}
		all, grown = next, grown+growth
	}
	c.revision = max(c.revision, r.lastRevision())
	s.store(c, all, grown)
	return nil
}

func (s *readSession) add(key rangeKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.copies[key] != nil {
		return
	}
	c := &rangeCopy{key: key, lastRead: time.Now()}
	select {
	case s.fills <- c:
		c.place = s.recent.PushFront(c)
		s.copies[key] = c
		s.store(c, nil, recordOverhead+2*len(key.key)+2*len(key.end))
	default:
	}
}

func (s *readSession) fillCopies(ctx context.Context) error {
	for {
		select {
		case c := <-s.fills:
			all, header, err := s.read(ctx, c.key)
			if err := s.filled(c, all, header, err); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// read reads a range as the programs do.
func (s *readSession) read(ctx context.Context, key rangeKey) (records, *pb.ResponseHeader, error) {
	ctx, cancel := context.WithTimeout(ctx, maxStaleness)
	defer cancel()
	request := &pb.RangeRequest{Key: []byte(key.key), RangeEnd: []byte(key.end), Serializable: true}
	if err := s.proxy.namespace.addTo(request); err != nil {
		return nil, nil, err
	}
	encoded, options := new(message), append(slices.Clip(callOptions), grpc.MaxCallRecvMsgSize(maxRangeBytes))
	err := s.proxy.conn.Invoke(ctx, pb.KV_Range_FullMethodName, request, encoded, options...)
	if err != nil {
		return nil, nil, err
	}
	encoded, err = s.proxy.namespace.response(pb.KV_Range_FullMethodName, encoded)
	if err != nil {
		return nil, nil, err
	}
	defer encoded.free()
	response := encoded.data.Materialize()
	all, err := parseRecords(response)
	return all, headerOf(response), err
}

// filled asks for the watch of a range that was read. One that is too large stays closed,
// so that it is not read again.
func (s *readSession) filled(c *rangeCopy, all records, header *pb.ResponseHeader, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.copies[c.key] != c { // removed
		return nil
	}
	switch {
	case status.Code(err) == codes.ResourceExhausted:
		s.close(c)
		return nil
	case err != nil:
		s.remove(c)
		return nil
	case !s.isMember(header):
		return errMember
	}
	c.revision = header.Revision
	s.store(c, all, all.size())
	if c.closed {
		return nil
	}
	create := &pb.WatchCreateRequest{Key: []byte(c.key.key), RangeEnd: []byte(c.key.end), StartRevision: c.revision + 1}
	s.proxy.namespace.addToWatch(create)
	s.creating = append(s.creating, c)
	s.request(createRequest(create))
	return nil
}

func (s *readSession) isMember(h *pb.ResponseHeader) bool {
	return h != nil && h.ClusterId == s.header.ClusterId && h.MemberId == s.header.MemberId
}

func (s *readSession) request(r *pb.WatchRequest) {
	s.requests = append(s.requests, r)
	signal(s.queued)
}

// store replaces a copy's records, which have grown by some bytes. If there is too much
// to keep, it closes the copy or removes others.
func (s *readSession) store(c *rangeCopy, all records, grown int) {
	c.records, c.lent = all, false
	c.bytes += grown
	s.bytes += grown
	if c.bytes > maxRangeBytes {
		s.close(c)
	}
	for s.bytes > min(maxSessionBytes, s.proxy.budget.cacheBytes()) {
		s.remove(s.recent.Back().Value.(*rangeCopy))
	}
}

// close frees a copy's records. The member serves the reads of its range from now on.
func (s *readSession) close(c *rangeCopy) {
	if c.closed {
		return
	}
	size := c.records.size()
	c.closed, c.records = true, nil
	c.bytes -= size
	s.bytes -= size
	if c.open {
		c.open = false
		delete(s.open, c.id)
		s.request(cancelRequest(c.id))
	}
	if len(s.open) == 0 {
		s.progressAsked = time.Time{} // the member responds only if there are watchers
	}
	s.notify()
}

// remove evicts a copy. Its range may be copied again.
func (s *readSession) remove(c *rangeCopy) {
	if s.copies[c.key] != c {
		return
	}
	s.close(c)
	delete(s.copies, c.key)
	s.recent.Remove(c.place)
	s.bytes -= c.bytes
}
