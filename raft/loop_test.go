// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"sync"
	"testing"

	hraft "github.com/hashicorp/raft"
)

func awaitTurn(t *testing.T, m *member) {
	t.Helper()
	before := m.LoopTurns()
	eventually(t, func() error {
		if m.LoopTurns() == before {
			return errors.New("the main loop does not turn")
		}
		return nil
	})
}

func TestLoopTurns_StandStillOnlyWhileTheLoopIsBlocked(t *testing.T) {
	c := steadyVoters(t)
	for _, m := range c.members {
		awaitTurn(t, m)
	}
	// The main loop calls an observer's filter when a leader adds a member.
	leader, blocked, release := c.leader(), make(chan struct{}), make(chan struct{})
	block, unblock := sync.OnceFunc(func() { close(blocked); <-release }), sync.OnceFunc(func() { close(release) })
	defer unblock()
	leader.raft.RegisterObserver(hraft.NewObserver(nil, false, func(o *hraft.Observation) bool {
		if _, added := o.Data.(hraft.PeerObservation); added {
			block()
		}
		return false
	}))
	leader.raft.AddNonvoter(serverID(4), hraft.ServerAddress(address(4)), 0, 0)
	<-blocked
	awaitTurn(t, c.members[2]) // time for a response that was on its way
	before := leader.LoopTurns()
	awaitTurn(t, c.members[3])
	if now := leader.LoopTurns(); now != before {
		t.Errorf("a blocked loop turns from %d to %d", before, now)
	}
	unblock()
	awaitTurn(t, leader)
}
