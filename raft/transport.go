// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"runtime"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
	"github.com/cleatd/cleat/raft/internal/transport"
)

// openTransport returns hraft's transport. A member without a network gets
// hraft's own for one process, which carries nothing; its address is its id.
func (n *Node) openTransport() hraft.Transport {
	c := &n.config
	if c.Network == nil {
		_, t := hraft.NewInmemTransport(hraft.ServerAddress(n.id))
		return t
	}
	config := transport.Config{
		Self: n.id, Network: c.Network, Store: n.store, MayVote: c.MayVote,
		ElectionTimeout: c.ElectionTimeout,
		LeaderTimeout:   cmp.Or(c.faults.leaderTimeout, c.ElectionTimeout),
		CommitTimeout:   c.ElectionTimeout / commitFraction,
		UnappliedBytes:  cmp.Or(max(c.UnappliedBytes, 0), defaultUnappliedBytes),
		Logger:          c.Logger,
		LibraryLogger:   newHclog(c.Logger),
		Raft:            n.started.Load,
		Resolve:         n.addresses.resolve,
		LastApplied:     n.applier.lastApplied.Load,
		AwaitApplied:    n.progress.await,
		SendCheckpoint:  n.snapshots.sendCheckpoint,
		Fail:            n.fail,
		Failed:          n.failed,
	}
	if c.faults.transport != nil {
		c.faults.transport(&config)
	}
	n.transport = transport.New(config)
	return n.transport
}

// broadcastCommit tells the followers of a leader about a commit, before the leader applies it.
func (a *applier) broadcastCommit(committed storage.Position) {
	if a.transport == nil {
		return
	}
	if l, _ := a.leadership.current(); l == nil {
		return
	}
	a.transport.NoteCommitted(committed)
	if !a.queue.hasQueued() {
		a.transport.BroadcastCommit(time.Now())
		runtime.Gosched() // the message goes first: applying takes longer
	}
}
