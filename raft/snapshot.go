// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/inflight"
)

// snapshotter takes snapshots, and sends and receives checkpoints (checkpoint_send.go,
// checkpoint_install.go). The three exclude each other through snapshotSlot.
type snapshotter struct {
	*core
	applier *applier
	digests *digestChecks

	snapshotDue  chan struct{}         // holds one: the log has grown by SnapshotBytes
	trimTo       atomic.Pointer[int64] // bytes that the next snapshot keeps; nil: no TrimLog is pending
	snapshotSlot chan struct{}         // holds one: a snapshot is being taken, or must not be
	logHasReader atomic.Bool           // see KeepTrailingLog

	backlogs            backlogs
	receiveSlot         chan struct{}          // holds one: a checkpoint is being received
	abortReceive        atomic.Pointer[func()] // of the last checkpoint that was received
	received            atomic.Int64           // its bytes
	incomingCheckpoints inflight.Calls         // calls of ReceiveCheckpoint
}

// onLogWrite is called after each write to the log.
func (s *snapshotter) onLogWrite(took time.Duration, bytes int64) {
	s.metrics.wrote(took, bytes)
	s.load.LogWrites.Observe(took)
	if s.store.Log.BytesSinceSnapshot() >= s.config.SnapshotBytes {
		s.requestSnapshot()
	}
}

func (s *snapshotter) requestSnapshot() {
	select {
	case s.snapshotDue <- struct{}{}:
	default:
	}
}

// leftoverTimeouts is the number of election timeouts between two calls of hasLeftover.
const leftoverTimeouts = 10

// takeSnapshots takes a snapshot each time the log has grown by SnapshotBytes, and when the
// last one has left too much of it. hraft's own trigger, which counts entries, is off.
func (s *snapshotter) takeSnapshots() {
	// hraft takes no snapshot before it has applied an entry since the start. A
	// request before that would be lost, and a member that is restarted often
	// would never truncate its log.
	select {
	case <-s.progress.await(s.applier.skipTo.Load() + 1):
	case <-s.stopping:
		return
	}
	tick := time.NewTicker(leftoverTimeouts * s.config.ElectionTimeout)
	defer tick.Stop()
	for {
		select {
		case <-s.snapshotDue:
			s.takeSnapshot()
		case <-tick.C:
			if s.hasLeftover() {
				s.takeSnapshot()
			}
		case <-s.stopping:
			return
		}
	}
}

// hasLeftover reports whether the log exceeds its limit, and a snapshot would now truncate more
// than SnapshotBytes of it. The last snapshot may have been skipped or refused, and it has kept
// the last entry, the unapplied ones and those that other members needed. An idle member would
// keep all that, because only writes request the next snapshot.
func (s *snapshotter) hasLeftover() bool {
	log := s.store.Log
	if log.Bytes() <= s.config.TrailingBytes+s.config.SnapshotBytes {
		return false
	}
	firstKept := min(s.progress.applied.Load()+1, s.raft.LastIndex())
	if needed := s.firstNeeded(false); needed > 0 {
		firstKept = min(firstKept, needed)
	}
	return log.Bytes()-log.BytesAfter(firstKept-1) > s.config.SnapshotBytes
}

// takeSnapshot makes hraft take a snapshot and truncate the log. A failed write
// stops the member where it happens; after other errors, such as a
// configuration change in progress, the next snapshot succeeds.
//
// It does nothing while this member installs a checkpoint. It keeps the log after those that
// it sends; when they overlap, it must not wait until there are none.
func (s *snapshotter) takeSnapshot() {
	trim := s.trimTo.Swap(nil)
	select {
	case s.snapshotSlot <- struct{}{}:
		defer func() { <-s.snapshotSlot }()
	default:
		return
	}
	log := s.store.Log
	worthwhile := s.config.TrailingBytes + s.config.SnapshotBytes
	if trim != nil {
		worthwhile = *trim
	}
	if open := s.backlogs.oldestOpen(); open > 0 && log.Bytes()-log.BytesAfter(open) <= worthwhile {
		return // it would free too little
	}
	log.KeepFrom.Store(s.firstNeeded(trim != nil))
	defer log.KeepFrom.Store(0)
	s.store.Log.MarkSnapshot()
	reload := s.raft.ReloadableConfig()
	reload.TrailingLogs = s.store.Log.TrailingEntries(s.nextTrailingBytes(trim))
	err := s.raft.ReloadConfig(reload)
	if err == nil {
		err = s.raft.Snapshot().Error()
	}
	switch {
	case err == nil:
		s.metrics.snapshots.Inc()
	case errors.Is(err, hraft.ErrRaftShutdown), s.failed() != nil:
	default:
		s.config.Logger.Warn("raft: no snapshot taken", "err", err)
	}
}
