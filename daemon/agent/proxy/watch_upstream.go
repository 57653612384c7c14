// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/backoff"
)

// progressInterval is how often a hub asks the member up to which revision its
// watchers have all events. If the stream breaks, the feeds continue from there,
// so that a compaction meanwhile cannot cancel watchers that have missed nothing.
const progressInterval = time.Minute

func (p *Proxy) runHub(h *hub) {
	retry := newRetry()
	for h.awaitUse(p.lifetime) == nil {
		err := p.watchMember(h, retry)
		if p.lifetime.Err() != nil {
			return
		}
		if final := retry.failed(err); final != nil {
			h.fail(final)
		} else if status.Code(err) == codes.ResourceExhausted {
			h.refuseCreations(err)
		}
		p.log.Debug("watch stream to the member closed", "err", err)
		retry.wait(p.lifetime)
	}
}

func (p *Proxy) watchMember(h *hub, retry *retry) error {
	ctx, cancel := context.WithCancel(p.lifetime)
	var sender sync.WaitGroup
	defer sender.Wait()
	defer cancel()
	up, err := p.openMemberWatch(ctx, h, h.currentTimeline())
	if err != nil {
		return err
	}
	h.restart()
	sender.Go(func() { h.sendRequests(ctx, up) })
	for {
		r, err := up.receive(ctx)
		if err != nil {
			return err
		}
		retry.succeeded()
		if err := h.receive(up.timeline, r); err != nil {
			return err
		}
	}
}

// restart prepares the requests for a new stream: feeds continue after their last
// revision, then come the watchers that have no response yet.
func (h *hub) restart() {
	h.mu.Lock()
	defer h.mu.Unlock()
	clear(h.open)
	waiting := h.creating
	h.creating, h.requests = nil, nil
	for _, f := range h.feeds {
		f.open = false
		if f.started {
			h.creating = append(h.creating, &creation{feed: f, request: f.key.create(f.last+1, true)})
		}
	}
	for _, c := range waiting {
		if c.cursor != nil && (c.cursor.lost || c.feed.cursors[c.cursor]) {
			h.creating = append(h.creating, c)
		} else if c.cursor != nil {
			h.memory.Give(budget.Sessions, c.feed.key.size())
		}
	}
	for _, c := range h.creating {
		h.send(c.request)
	}
	h.progressQueued = append(h.progressFor, h.progressQueued...)
	h.progressAsked, h.progressFor = false, nil // asked again when a feed is open
}

// refuseCreations passes the member's refusal of the stream on to new watchers. Existing
// ones wait for the next stream.
func (h *hub) refuseCreations(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for len(h.creating) > 0 {
		if h.creating[0].cursor == nil {
			h.creating = h.creating[1:] // restart asks again
			continue
		}
		h.receiveCreated(h.timeline.refusal(err))
	}
}

// sendRequests is a goroutine of its own: the member may read no requests while it
// waits for the hub to receive.
func (h *hub) sendRequests(ctx context.Context, up grpc.ClientStream) {
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	for {
		select {
		case <-h.queued:
		case <-tick.C:
			h.mu.Lock()
			h.refreshProgress()
			h.mu.Unlock()
		case <-ctx.Done():
			return
		}
		h.mu.Lock()
		requests := h.requests
		h.requests = nil
		h.mu.Unlock()
		for _, r := range requests {
			// Only receiving tells whether the stream has ended. If the member has not seen
			// it, gRPC retries it on the next connection even after an error.
			_ = up.SendMsg(r)
		}
	}
}

// receive handles a response of the member. It fails with errHistory if the
// response's timeline has ended.
func (h *hub) receive(t *timeline, r *watchResponse) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := t.observe(r); err != nil {
		return err
	}
	switch f := h.open[r.id]; {
	case r.created:
		h.receiveCreated(r)
	case r.id == allWatchers:
		h.receiveProgress(r)
	case f == nil: // cancelled
	case r.canceled: // by a compaction, or for lack of permission
		h.removeFeed(f)
	default:
		for _, shortened := range h.buffer.add(f, r) {
			h.removeIfUnused(shortened)
		}
	}
	return nil
}

func (h *hub) receiveCreated(r *watchResponse) {
	if len(h.creating) == 0 {
		return // only a member with a fault sends this
	}
	c := h.creating[0]
	h.creating[0] = nil
	h.creating = h.creating[1:]
	if c.response != nil {
		h.memory.Give(budget.Sessions, c.feed.key.size())
		t := cmp.Or(c.timeline, h.timeline)
		c.response <- confirmation{response: r, timeline: t, current: t.newest}
	}
	f := c.feed
	switch {
	case r.canceled && c.cursor == nil:
		h.removeFeed(f) // the rights have changed
	case r.canceled:
	case f.open || len(f.cursors) == 0:
		h.send(cancelRequest(r.id))
	case f.started && c.cursor != nil:
		// A watch from now on would leave a gap after the feed's last revision.
		h.send(cancelRequest(r.id))
		h.removeFeed(f)
	default:
		f.open, f.id = true, r.id
		h.open[r.id] = f
		if !f.started {
			f.start(r.revision)
		}
		h.sendProgress()
	}
}

// receiveProgress gets a response that holds for all feeds.
func (h *hub) receiveProgress(r *watchResponse) {
	for _, f := range h.open {
		f.last = max(f.last, r.revision)
	}
	for _, i := range h.progressFor {
		i.progress = r
		i.wake()
	}
	h.progressAsked, h.progressFor = false, nil
	h.sendProgress()
}

// retry decides whether and when a broken watch is retried.
type retry struct {
	delay      backoff.Delay
	leaderless time.Time // of the first refusal for lack of a leader; zero if there is one
}

const (
	minRetryDelay = 20 * time.Millisecond
	maxRetryDelay = time.Second
	// leaderGrace is how long watchers that require a leader do not notice that
	// there is none. An election takes less.
	leaderGrace = 3 * time.Second
)

func retryDelay() backoff.Delay { return backoff.Delay{Min: minRetryDelay, Max: maxRetryDelay} }

func newRetry() *retry { return &retry{delay: retryDelay()} }

func (r *retry) succeeded() { *r = *newRetry() }

// failed returns the error for the client, or nil if another attempt may succeed.
func (r *retry) failed(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, errMalformed) {
		return nil
	}
	s := status.Convert(err)
	if s.Message() == status.Convert(rpctypes.ErrGRPCNoLeader).Message() {
		if r.leaderless.IsZero() {
			r.leaderless = time.Now()
		}
		if time.Since(r.leaderless) < leaderGrace {
			return nil
		}
		r.leaderless = time.Time{}
		return err
	}
	switch s.Code() {
	case codes.PermissionDenied, codes.Unauthenticated, codes.InvalidArgument, codes.FailedPrecondition, codes.Unimplemented:
		return err
	}
	return nil
}

func (r *retry) wait(ctx context.Context) {
	delay := r.delay.Next()
	_ = backoff.Sleep(ctx, delay/2+rand.N(delay)) // callers check ctx
}
