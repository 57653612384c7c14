// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
)

// How a member finds out that it is far behind its leader.
//
// No message tells it: a heartbeat has no index, and the commit index of other messages ends
// with their last entry. So it measures what a request would take. It asks for a read index,
// and waits until it has applied that. The cause of a delay does not matter: a log or a
// checkpoint on a slow link, a slow or full disk, or a backlog of entries to apply.
//
// The limit of that wait depends on the last result:
//
//   - A member that has kept up is behind only after the whole timeout of a request. Until then
//     its clients are slow, but they are served, and some know no other member.
//   - A member that has started, had no leader, or was behind must get there in a third of that
//     time. So it does not alternate between the two results.
//
// If the leader gives no index, nothing is known, and the last result stands. A member that
// has had no result for a third of the timeout since its start counts as behind.

// checksPerTimeout is how often a member that keeps up checks that, in the timeout of a request.
const checksPerTimeout = 7

// WatchBehind reports again and again whether this member is so far behind its leader that
// requests with the given timeout fail. A leader is not, and neither is a member that has had no
// leader for a third of the timeout. It returns when ctx is done or the member stops.
func (n *Node) WatchBehind(ctx context.Context, timeout time.Duration, report func(behind bool)) {
	near, began, hasResult := timeout/3, time.Now(), false
	for limit := near; ctx.Err() == nil && n.checkRunning() == nil; {
		pause := n.config.ElectionTimeout / 10
		result := n.reads.measureDistance(ctx, near, limit)
		if result == unknownDistance && !hasResult && time.Since(began) > near {
			result = isBehind
		}
		hasResult = hasResult || result != unknownDistance
		switch {
		case ctx.Err() != nil:
		case result == keepsUp:
			report(false)
			limit, pause = timeout, timeout/checksPerTimeout
		case result == isBehind:
			report(true)
			limit, pause = near, 0
		case result == lacksLeader:
			report(false)
			limit = near
		}
		_ = backoff.Sleep(ctx, pause) // the loop tests for the cancellation
	}
}

type distance int

const (
	unknownDistance distance = iota
	lacksLeader
	keepsUp
	isBehind
)

// measureDistance waits up to leaderLimit for a leader, and up to applyLimit for its read index to be applied.
func (r *reader) measureDistance(ctx context.Context, leaderLimit, applyLimit time.Duration) distance {
	finding, cancel := context.WithTimeout(ctx, leaderLimit)
	defer cancel()
	switch own, err := r.awaitLeader(finding); {
	case errors.Is(err, ErrNoLeader):
		return lacksLeader
	case err != nil:
		return unknownDistance
	case own != nil:
		return keepsUp
	}
	at, err := r.awaitBatch(ctx, r.remoteReads.join())
	if err != nil {
		return unknownDistance
	}
	applying, cancel := context.WithTimeout(ctx, applyLimit)
	defer cancel()
	switch err := r.awaitApplied(applying, at.index); {
	case err == nil:
		return keepsUp
	case errors.Is(err, context.DeadlineExceeded):
		return isBehind
	}
	return unknownDistance
}
