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
// with their last entry. So it measures how long a linearizable read takes. The cause of a delay
// does not matter: a log or a checkpoint on a slow link, a slow or full disk, a backlog of entries
// to apply, or calls that do not reach the leader.
//
// The limit of that time depends on the last result:
//
//   - A member that has kept up is behind only after the whole timeout of a request. Until then
//     its clients are slow, but they are served, and some know no other member.
//   - A member that has started, had no leader, or was behind must get there in a third of that
//     time. So it does not alternate between the two results.
//
// A read that fails across an election says nothing about this member, so the last result stands.

// checksPerTimeout is how often a member that keeps up checks that, in the timeout of a request.
const checksPerTimeout = 7

// WatchBehind reports again and again whether this member is so far behind its leader that
// requests with the given timeout fail. A leader is not, and neither is a member that has had no
// leader for a third of the timeout. It returns when ctx is done or the member stops.
func (n *Node) WatchBehind(ctx context.Context, timeout time.Duration, report func(behind bool)) {
	near := timeout / 3
	for limit := near; ctx.Err() == nil && n.checkRunning() == nil; {
		pause := n.config.ElectionTimeout / 10
		switch result := n.reads.measureDistance(ctx, near, limit); {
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

// measureDistance waits up to leaderLimit for a leader, and up to readLimit for a read.
func (r *reader) measureDistance(ctx context.Context, leaderLimit, readLimit time.Duration) distance {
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
	term := r.raft.CurrentTerm()
	reading, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	switch err := r.waitReadIndex(reading); {
	case err == nil:
		return keepsUp
	case reading.Err() != nil && r.leader() != 0 && r.raft.CurrentTerm() == term:
		return isBehind
	}
	return unknownDistance
}
