// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const replayingText = "cleat: this member has not replayed its log since a crash, so its data may be older than what it has served; " +
	"it needs a quorum: use another member, or start those that are down"

// errReplaying is Unavailable, so that clients try another member.
var errReplaying = status.Error(codes.Unavailable, replayingText)

// replayTimeout is how long a request waits for the replay. It is short, because
// the client may know a member that can respond.
const replayTimeout = time.Second

// awaitReadable returns nil once a read may use the local state.
func (s *Server) awaitReadable(ctx context.Context, start time.Time, serializable bool) error {
	if serializable {
		return s.awaitReplay(ctx)
	}
	return s.sync(ctx, start)
}

// awaitReplay returns nil once the local state includes everything that this
// member served before it was started. Requests that read the state without a
// read index call it first.
func (s *Server) awaitReplay(ctx context.Context) error {
	if !s.replaying() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, replayTimeout)
	defer cancel()
	if s.config.Node.AwaitReadIndex(ctx) != nil && s.replaying() {
		return errReplaying
	}
	return nil
}

// replaying is the node's Status.Replaying, and cheap once that has ended.
func (s *Server) replaying() bool {
	if s.replayed.Load() {
		return false
	}
	if s.config.Node.Status().Replaying {
		return true
	}
	s.replayed.Store(true)
	return false
}
