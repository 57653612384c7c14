// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"slices"
	"time"
)

// How a slow disk affects leadership.
//
// A log write that hangs blocks hraft's main loop, in which a leader would
// notice that its followers do not respond. Its heartbeats continue on other
// goroutines, so it would stay the leader and commit nothing. Therefore a
// member sends nothing to the others while a write takes longer than the
// election timeout, and they elect another leader.
//
// A slow disk delays every write of the cluster while its member leads, but
// hardly any while it follows, because a majority is faster. Therefore a leader
// with slow writes transfers leadership to a voter whose writes are much
// faster: an evacuation.

const (
	// slowFraction: a leader is slow if its mean write takes more than this
	// part, 1/5, of the election timeout.
	slowFraction = 5
	// fasterFactor is how many times faster the next leader's writes must be.
	fasterFactor = 4
	// evacuationInterval is the least time between two evacuations, in election
	// timeouts.
	evacuationInterval = 20
)

// LogWritten returns a channel that is closed when this member next writes to
// its log.
func (n *Node) LogWritten() <-chan struct{} { return n.store.Log.AwaitWrite() }

// watchLogWrites looks for hanging and slow writes until the node stops. It
// sleeps while there are none.
func (n *Node) watchLogWrites() {
	tick := time.NewTicker(n.config.ElectionTimeout / 10)
	defer tick.Stop()
	muted, evacuated := false, time.Now()
	for {
		written := n.store.Log.AwaitWrite() // before WriteAge, which a write may follow at once
		if n.store.Log.WriteAge() == 0 && !muted && !n.diskSlow() {
			select {
			case <-written:
			case <-n.stopping:
				return
			}
		}
		select {
		case <-tick.C:
		case <-n.stopping:
			return
		}
		age := n.store.Log.WriteAge()
		switch hangs := age > n.config.ElectionTimeout; {
		case hangs && !muted:
			n.metrics.hung.Inc()
			n.config.Logger.Error("raft: log write hangs, messages to other members paused so that they elect a leader",
				"log", n.store.Log.Path(), "for", age.Round(time.Millisecond))
		case !hangs && muted:
			n.config.Logger.Info("raft: log write finished, messages to other members resumed")
		}
		muted = age > n.config.ElectionTimeout
		if muted {
			n.transport.Mute()
			continue
		}
		n.transport.Unmute()
		if time.Since(evacuated) > evacuationInterval*n.config.ElectionTimeout && n.diskSlow() {
			evacuated = time.Now()
			n.calls.Go(n.evacuate) // the disk may hang meanwhile
		}
	}
}

// diskSlow reports whether this member leads and its disk delays the cluster.
func (n *Node) diskSlow() bool {
	l, _ := n.leadership.current()
	return l.isReady() && n.store.Log.MeanWriteLatency() > n.config.ElectionTimeout/slowFraction
}

// evacuate transfers leadership to a voter with a much faster disk, if there is
// one.
func (n *Node) evacuate() {
	ctx, cancel := context.WithTimeout(n.callCtx, 4*n.config.ElectionTimeout)
	defer cancel()
	own := n.store.Log.MeanWriteLatency()
	lagging, _ := n.Lagging() // the transfer checks again
	for _, id := range n.respondingVoters(ctx) {
		if slices.ContainsFunc(lagging, func(l Lag) bool { return l.Member == memberOf(id) }) {
			continue
		}
		latency, err := n.callNumber(ctx, memberOf(id), callWriteLatency, nil)
		if err != nil || latency == 0 || time.Duration(latency) > own/fasterFactor {
			continue
		}
		n.metrics.evacuated.Inc()
		n.config.Logger.Warn("raft: disk is slow, transferring leadership to a member with a faster one",
			"log", n.store.Log.Path(), "write", own.Round(time.Microsecond),
			"member", string(id), "its_write", time.Duration(latency).Round(time.Microsecond))
		if err := n.membership.transferHere(ctx, memberOf(id)); err != nil && n.callCtx.Err() == nil {
			n.config.Logger.Warn("raft: leadership not transferred", "err", err)
		}
		return
	}
}
