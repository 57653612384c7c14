// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"path/filepath"

	wal "github.com/hashicorp/raft-wal"

	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/raft/internal/storage"
)

// Space is what the disk has left for the log. The zero value limits nothing.
type Space struct {
	// Measured is false if the other fields are unknown.
	Measured bool
	// Spare is the free space above the reserve, or negative. The trailing log takes at
	// most half of it, so that it yields to the data.
	Spare int64
	// Room is how many bytes can be written before the disk is full. Other members'
	// entries and checkpoints leave Margin of it for flushes and compactions.
	Room, Margin int64
	// Dispensable says that the other voters can commit without this member. Otherwise
	// entries leave only a quarter of Margin.
	Dispensable bool
	// Pinned is the size of the machine's obsolete files, which open checkpoints may keep.
	Pinned int64
}

// SetSpace reports a new measurement of the disk. It never waits.
func (n *Node) SetSpace(s Space) {
	flushed := max(n.store.Snapshots.Newest().Index, n.applier.skipTo.Load())
	n.store.Log.SetSpace(storage.Space(s), flushed)
	if n.LacksSpace() && n.progress.applied.Load() > flushed {
		n.snapshots.requestSnapshot() // a flush replaces the estimate of its size by a measurement
	}
}

// LacksSpace reports whether this member has refused the last entries or checkpoint
// that it was sent, because they did not fit on its disk. It never waits.
func (n *Node) LacksSpace() bool { return n.store.Log.LacksSpace() }

// TrimLog requests a snapshot that keeps only so many bytes of the log, if it has more.
// A member that lacks older entries then gets a checkpoint. It never waits, and the
// request may be dropped while a checkpoint is in flight.
func (n *Node) TrimLog(keep int64) {
	if s := n.Status(); s.First >= s.Last || keep > 0 && n.store.Log.Bytes() <= keep { // one entry always stays
		return
	}
	n.snapshots.trimTo.Store(&keep)
	n.snapshots.requestSnapshot()
}

// soleMemberTrailingBytes is how much log a sole member keeps before a snapshot:
// nobody else needs it. raft-wal deletes whole segments only, so it keeps more
// than that.
const soleMemberTrailingBytes = 1 << 20

// nextTrailingBytes returns how much log the next snapshot keeps. While writes go on,
// that is at least SnapshotBytes: a follower that lags by less needs no checkpoint, for
// which it may have no space.
func (s *snapshotter) nextTrailingBytes(trim *int64) int64 {
	keep := s.config.TrailingBytes
	if s.isSoleVoter() && len(s.servers()) == 1 && !s.logHasReader.Load() {
		keep = min(keep, soleMemberTrailingBytes)
	}
	if space := s.store.Log.Space(); space.Measured {
		keep = min(keep, max(space.Spare/2, s.config.SnapshotBytes))
	}
	if trim != nil {
		keep = min(keep, *trim)
	}
	return keep
}

// minStepBytes is the least that fitDisk chooses.
const minStepBytes = 1 << 20

// fitDisk makes segments and snapshot intervals a twentieth of a small disk. The log
// grows and shrinks in these steps, and several must fit into the disk's reserve.
func (c *Config) fitDisk() {
	_, total, err := filesystem.Space(c.Dir)
	if err != nil {
		_, total, err = filesystem.Space(filepath.Dir(c.Dir))
	}
	if err != nil || total == 0 {
		return // Open reports a directory that cannot be used
	}
	step := max(total/20/minStepBytes, 1) * minStepBytes
	c.SegmentBytes = cmp.Or(c.SegmentBytes, int(min(step, int64(wal.DefaultSegmentSize))))
	c.SnapshotBytes = cmp.Or(c.SnapshotBytes, min(step, defaultSnapshotBytes))
}
