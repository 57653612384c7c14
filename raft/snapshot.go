// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"time"

	hraft "github.com/hashicorp/raft"
)

// onLogWrite is called after each write to the log.
func (n *Node) onLogWrite(took time.Duration, bytes int64) {
	n.metrics.wrote(took, bytes)
	if n.store.Log.BytesSinceSnapshot() >= n.config.SnapshotBytes {
		n.requestSnapshot()
	}
}

func (n *Node) requestSnapshot() {
	select {
	case n.snapshotDue <- struct{}{}:
	default:
	}
}

// takeSnapshots takes a snapshot each time the log has grown by SnapshotBytes.
// hraft's own trigger, which counts entries, is off.
func (n *Node) takeSnapshots() {
	// hraft takes no snapshot before it has applied an entry since the start. A
	// request before that would be lost, and a member that is restarted often
	// would never truncate its log.
	select {
	case <-n.progress.await(n.applier.skipTo.Load() + 1):
	case <-n.stopping:
		return
	}
	for {
		select {
		case <-n.snapshotDue:
			n.takeSnapshot()
		case <-n.stopping:
			return
		}
	}
}

// takeSnapshot makes hraft take a snapshot and truncate the log. A failed write
// stops the member where it happens; after other errors, such as a
// configuration change in progress, the next snapshot succeeds.
//
// It does nothing while a checkpoint is sent to another member, which will need
// the log after it, or while this member installs one.
func (n *Node) takeSnapshot() {
	keep := n.nextTrailingBytes()
	select {
	case n.snapshotSlot <- struct{}{}:
		defer func() { <-n.snapshotSlot }()
	default:
		return
	}
	if n.sendingCheckpoints.Load() > 0 {
		return
	}
	n.store.Log.MarkSnapshot()
	reload := n.raft.ReloadableConfig()
	reload.TrailingLogs = n.store.Log.TrailingEntries(keep)
	err := n.raft.ReloadConfig(reload)
	if err == nil {
		err = n.raft.Snapshot().Error()
	}
	switch {
	case err == nil:
		n.metrics.snapshots.Inc()
		n.metrics.labels.Inc()
	case errors.Is(err, hraft.ErrRaftShutdown), n.failed() != nil:
	default:
		n.config.Logger.Warn("raft: no snapshot taken", "err", err)
	}
}
