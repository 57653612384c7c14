// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"sync/atomic"

	hraft "github.com/hashicorp/raft"
)

// loopProbe asks hraft's main loop for a sign of life. Heartbeats are none: hraft sends
// and responds to them on other goroutines.
type loopProbe struct {
	inFlight  atomic.Bool
	responded atomic.Uint64
}

// LoopTurns returns a number that rises after each call, as soon as raft's main loop takes
// its next request. It stands still while the loop is blocked, and is zero for a node that
// has stopped. It never waits.
func (n *Node) LoopTurns() uint64 {
	if n.checkRunning() != nil {
		return 0
	}
	turns := n.loop.responded.Load() + 1
	if n.loop.inFlight.CompareAndSwap(false, true) {
		go func() { // it returns with hraft at the latest
			// The loop refuses an empty configuration in every state, without any I/O.
			_ = n.raft.BootstrapCluster(hraft.Configuration{}).Error()
			n.loop.inFlight.Store(false)
			n.loop.responded.Add(1)
		}()
	}
	return turns
}
