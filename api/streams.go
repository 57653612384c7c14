// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/api/internal/admission"
)

// streams are the running streams. The server cancels all of them when it stops,
// and those of clients that require a leader when there has been none for a
// while.
type streams struct {
	mu      sync.Mutex
	next    uint64
	open    map[uint64]openStream
	stopped bool
}

type openStream struct {
	cancel      context.CancelCauseFunc
	needsLeader bool
}

// add returns the context of a new stream, and the function to call when it has
// finished.
func (s *streams) add(parent context.Context, needsLeader bool) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(parent)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		cancel(admission.ErrStopping)
		return ctx, func() {}
	}
	if s.open == nil {
		s.open = make(map[uint64]openStream)
	}
	s.next++
	id := s.next
	s.open[id] = openStream{cancel, needsLeader}
	return ctx, func() {
		s.mu.Lock()
		delete(s.open, id)
		s.mu.Unlock()
		cancel(nil)
	}
}

// intercept lets stop cancel a stream of a generated service.
func (s *streams) intercept(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	ctx, end := s.add(ss.Context(), false)
	defer end()
	err := handle(srv, streamWithContext{ss, ctx})
	if cause := context.Cause(ctx); cause != nil && err != nil {
		return cause
	}
	return err
}

// stop cancels all streams, and refuses new ones.
func (s *streams) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = true
	for _, o := range s.open {
		o.cancel(admission.ErrStopping)
	}
}

// loseLeader cancels the streams of clients that require a leader.
func (s *streams) loseLeader() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.open {
		if o.needsLeader {
			o.cancel(errLeaderLost)
		}
	}
}

// leaderCheckInterval is how often the server checks for a leader. Three failed
// checks in a row cancel the streams of clients that require one: waiting is
// cheaper than reconnecting.
const leaderCheckInterval = time.Second

func (s *streams) watchLeader(ctx context.Context, node Node) {
	tick := time.NewTicker(leaderCheckInterval)
	defer tick.Stop()
	for missing := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		missing++
		if node.Status().Leader != 0 {
			missing = 0
		}
		if missing >= 3 {
			s.loseLeader()
		}
	}
}
