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
// A member lags if it does not respond, or has not acknowledged an entry that the leader
// has had for two election timeouts. The cause does not matter: a slow link, a checkpoint, a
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

// Lagging returns the voters and learners that lag. Only a member that has led for two
// election timeouts knows them. It never waits.
func (n *Node) Lagging() (lags []Lag, known bool) {
	l, _ := n.leadership.current()
	if n.transport == nil || l == nil || time.Since(l.began) < n.lagTimeout() {
		return nil, false
	}
	var others []hraft.ServerID
	for _, s := range n.configuration().Servers {
		if s.ID != n.id {
			others = append(others, s.ID)
		}
	}
	found := n.transport.Lagging(n.raft.CurrentTerm(), others)
	for _, id := range others {
		if l, ok := found[id]; ok {
			lags = append(lags, Lag{memberOf(id), l.LogBytes, l.CheckpointBytes, l.Losing})
		}
	}
	return lags, true
}

// lagTimeout is how long a member may take to acknowledge an entry.
func (c *core) lagTimeout() time.Duration { return transport.LagTimeouts * c.config.ElectionTimeout }

// ableVoters returns the other voters that can commit now, those with the most entries first.
// It is for steps that cannot be taken back, so it does not rely on the past: the voters
// must respond to a call, and have this leader's whole log. It waits up to lagTimeout for
// want of them. Only those for which eligible returns true count.
func (c *core) ableVoters(
	ctx context.Context, want int, eligible func(hraft.ServerID) bool,
) (able []hraft.ServerID, responding int) {
	candidates := slices.DeleteFunc(c.respondingVoters(ctx), func(id hraft.ServerID) bool { return !eligible(id) })
	if len(candidates) < max(want, 1) {
		return nil, len(candidates)
	}
	ctx, cancel := context.WithTimeout(ctx, c.lagTimeout())
	defer cancel()
	term, last := c.raft.CurrentTerm(), c.raft.LastIndex()
	_ = c.transport.AwaitReplicated(ctx, term, last, want, candidates...) // the caller counts the result
	match := map[hraft.ServerID]uint64{}
	for _, id := range candidates {
		match[id] = c.transport.MatchIndex(id, term)
		if match[id] >= last {
			able = append(able, id)
		}
	}
	slices.SortFunc(able, func(a, b hraft.ServerID) int {
		return cmp.Or(cmp.Compare(match[b], match[a]), cmp.Compare(a, b))
	})
	return able, len(candidates)
}
