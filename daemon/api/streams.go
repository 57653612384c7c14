// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/backoff"
)

// streams are the running streams. The server cancels all of them when it stops,
// and each one when the cluster lacks what it needs.
type streams struct {
	mu      sync.Mutex
	open    map[*openStream]struct{}
	stopped bool
}

type openStream struct {
	cancel context.CancelCauseFunc
	needs  streamNeeds
}

type streamNeeds struct {
	leader      bool // the client requires one; see watchLeader
	openCluster bool // see watchFence
	network     bool // see SetStanding
}

// add returns the context of a new stream, and the function to call when it has
// finished.
func (s *streams) add(parent context.Context, needs streamNeeds) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(parent)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		cancel(admission.ErrStopping)
		return ctx, func() {}
	}
	if s.open == nil {
		s.open = make(map[*openStream]struct{})
	}
	added := &openStream{cancel, needs}
	s.open[added] = struct{}{}
	return ctx, func() {
		s.mu.Lock()
		delete(s.open, added)
		s.mu.Unlock()
		cancel(nil)
	}
}

// run calls handle with the context of a new stream. If handle fails after the server has
// canceled the stream, run returns the reason for that instead.
func (s *streams) run(parent context.Context, needs streamNeeds, handle func(context.Context) error) error {
	ctx, end := s.add(parent, needs)
	defer end()
	if err := handle(ctx); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}

// intercept lets stop cancel a stream of a generated service.
func (s *streams) intercept(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	return s.run(ss.Context(), streamNeeds{}, func(ctx context.Context) error {
		return handle(srv, streamWithContext{ss, ctx})
	})
}

// stop cancels all streams, and refuses new ones.
func (s *streams) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = true
	for o := range s.open {
		o.cancel(admission.ErrStopping)
	}
}

func (s *streams) cancelWhere(cause error, unmet func(streamNeeds) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for o := range s.open {
		if unmet(o.needs) {
			o.cancel(cause)
		}
	}
}

// leaderCheckInterval is how often the server checks for a leader. Three failed
// checks in a row cancel the streams of clients that require one: waiting is
// cheaper than reconnecting.
const leaderCheckInterval = time.Second

func (s *streams) watchLeader(ctx context.Context, node Node) {
	missing := 0
	for range backoff.Ticks(ctx, leaderCheckInterval) {
		missing++
		if node.Status().Leader != 0 {
			missing = 0
		}
		if missing >= 3 {
			s.cancelWhere(errLeaderLost, func(n streamNeeds) bool { return n.leader })
		}
	}
}
