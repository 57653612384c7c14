// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"context"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/transport"
)

// Which voters can commit now.
//
// A member lags if it does not respond, or has not acknowledged an entry within two
// election timeouts of its commit. The cause does not matter: a slow link, a checkpoint, a
// full disk or backpressure. All other voters can commit now. Only the leader knows, so
// whoever counts a majority or picks a successor asks it, or reads its status.

// Lag describes a member that lags.
type Lag struct {
	Member          uint64
	LogBytes        int64 // that it lacks; zero if unknown
	CheckpointBytes int64 // sent so far; zero if none is in flight
	// Losing: in the last period of 120 election timeouts, it has received no
	// more than the leader has written. Periods end at calls of [Node.Lagging].
	Losing bool
}

// Lagging returns the voters and learners that lag, and nil unless this member leads. It
// never waits.
func (n *Node) Lagging() []Lag {
	if n.transport == nil || n.raft.State() != hraft.Leader {
		return nil
	}
	var others []hraft.ServerID
	for _, s := range n.configuration().Servers {
		if s.ID != n.id {
			others = append(others, s.ID)
		}
	}
	var lags []Lag
	found := n.transport.Lagging(n.raft.CurrentTerm(), others)
	for _, id := range others {
		if l, ok := found[id]; ok {
			lags = append(lags, Lag{memberOf(id), l.LogBytes, l.CheckpointBytes, l.Losing})
		}
	}
	return lags
}

// lagTimeout is how long a member may take to acknowledge a committed entry.
func (c *core) lagTimeout() time.Duration { return transport.LagTimeouts * c.config.ElectionTimeout }

// ableVoters returns the other voters that can commit now, those with the most entries first.
// It is for steps that cannot be taken back, so it does not rely on the past: the voters
// must respond to a call, and have all that is committed. It waits up to lagTimeout for
// want of them. Only those for which eligible returns true count.
func (c *core) ableVoters(ctx context.Context, want int, eligible func(hraft.ServerID) bool) (able []hraft.ServerID, responding int) {
	var candidates []hraft.ServerID
	for id := range c.lastIndexes(ctx) {
		if id != c.id && eligible(id) {
			candidates = append(candidates, id)
		}
	}
	if len(candidates) < max(want, 1) {
		return nil, len(candidates)
	}
	ctx, cancel := context.WithTimeout(ctx, c.lagTimeout())
	defer cancel()
	term, commit := c.raft.CurrentTerm(), c.commitIndex()
	_ = c.transport.AwaitReplicated(ctx, term, commit, want, candidates...) // the caller counts the result
	match := map[hraft.ServerID]uint64{}
	for _, id := range candidates {
		if match[id] = c.transport.MatchIndex(id, term); match[id] >= commit {
			able = append(able, id)
		}
	}
	slices.SortFunc(able, func(a, b hraft.ServerID) int { return cmp.Or(cmp.Compare(match[b], match[a]), cmp.Compare(a, b)) })
	return able, len(candidates)
}
