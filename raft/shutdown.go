// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
	"time"
)

// stopTimeout limits each step of a stop after all proposals are completed. Only
// a machine or a disk that hangs takes longer.
const stopTimeout = 5 * time.Second

// Shutdown stops the member in order. It transfers leadership, if another voter
// can take over, and the waiting proposals follow it there. New requests fail
// with ErrStopped. Submitted proposals are applied and completed as long as ctx
// allows, and get ErrUnknown after that. Then hraft stops and the files are
// closed. When Shutdown returns nil the machine is not called any more. A
// second call waits for the first.
func (n *Node) Shutdown(ctx context.Context) error {
	n.shutdownOnce.Do(func() { n.stopErr = n.stop(ctx) })
	return n.stopErr
}

func (n *Node) stop(ctx context.Context) error {
	if n.config.Network != nil {
		n.leaveGracefully(ctx)
	}
	// This also cancels the functions that RunAsLeader runs: their further
	// proposals would only delay the others.
	n.halt()
	n.queue.close(ErrStopped)
	select {
	case <-n.queue.drained:
	case <-ctx.Done():
	}
	// A stopped hraft completes no futures, so the remaining proposals are failed
	// first.
	n.queue.abort(n.stoppedError())
	if err := withTimeout(stopTimeout, func() error { n.calls.Wait(); return nil }); err != nil {
		return fmt.Errorf("raft: stop: wait for calls to other members: %w", err)
	}
	// hraft's messages to other members would only delay its shutdown.
	if err := withTimeout(stopTimeout, func() error { n.disconnect(); return nil }); err != nil {
		return fmt.Errorf("raft: stop: wait for calls from other members: %w", err)
	}
	if err := withTimeout(stopTimeout, func() error { return n.raft.Shutdown().Error() }); err != nil {
		return fmt.Errorf("raft: stop: shut down hashicorp/raft: %w", err)
	}
	if err := n.store.Installation.Discard(); err != nil {
		n.config.Logger.Warn("raft: files of a received checkpoint not removed", "err", err)
	}
	close(n.raftStopped)
	if err := withTimeout(stopTimeout, func() error { n.work.Wait(); return nil }); err != nil {
		return fmt.Errorf("raft: stop: wait for background work: %w", err)
	}
	if err := n.replay.noteCleanStop(); err != nil {
		n.config.Logger.Warn("raft: clean stop not recorded", "err", err)
	}
	n.metrics.unregister()
	if err := withTimeout(stopTimeout, n.store.Close); err != nil {
		return fmt.Errorf("raft: stop: close the log: %w", err)
	}
	return nil
}

// disconnect closes the network, and waits for the messages and checkpoints that have
// arrived. Both may wait for the disk.
func (n *Node) disconnect() {
	if err := n.closeNetwork(); err != nil {
		n.config.Logger.Warn("raft: network not closed", "err", err)
	}
	<-n.snapshots.incomingCheckpoints.Close()
}

// leaveGracefully accepts no more proposals, transfers leadership, and waits
// until this member's own proposals are completed, here or by the next leader,
// and those that other members have forwarded.
func (n *Node) leaveGracefully(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 4*n.config.ElectionTimeout)
	defer cancel()
	local := n.localProposals.Close()
	n.StepDown(ctx)
	for _, idle := range []<-chan struct{}{local, n.forwardedProposals.Close()} {
		select {
		case <-idle:
		case <-n.stopping:
		case <-ctx.Done():
		}
	}
}

// withTimeout stops waiting for do after a while: a disk that hangs blocks
// hraft's main loop, and the process must be able to exit.
func withTimeout(timeout time.Duration, do func() error) error {
	done := make(chan error, 1)
	go func() { done <- do() }()
	select {
	case err := <-done:
		return err
	case <-time.After(timeout):
		return fmt.Errorf("still busy after %s", timeout)
	}
}
