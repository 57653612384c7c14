// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"errors"
	"io"
	"path/filepath"
	"sync/atomic"
	"syscall"

	hraft "github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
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
}

// SetSpace reports a new measurement of the disk. It never waits.
func (n *Node) SetSpace(s Space) {
	flushed := max(n.log.snapshot().index, n.applier.skipTo.Load())
	n.log.setSpace(s, flushed)
	if n.LacksSpace() && n.progress.applied.Load() > flushed {
		n.requestSnapshot() // a flush replaces the estimate of its size by a measurement
	}
}

// LacksSpace reports whether this member has refused the last entries or checkpoint
// that it was sent, because they did not fit on its disk. It never waits.
func (n *Node) LacksSpace() bool { return n.log.space.refusing.Load() }

// TrimLog requests a snapshot that keeps only so many bytes of the log, if it has more.
// A member that lacks older entries then gets a checkpoint. It never waits, and the
// request is dropped while a checkpoint is in flight.
func (n *Node) TrimLog(keep int64) {
	if s := n.Status(); s.First >= s.Last || keep > 0 && n.log.bytes() <= keep { // one entry always stays
		return
	}
	n.log.space.trimTo.Store(&keep)
	n.requestSnapshot()
}

// logSpace limits the log. The zero value is ready for use.
type logSpace struct {
	measurement atomic.Pointer[measurement]
	trimTo      atomic.Pointer[int64] // for the next snapshot; nil: no TrimLog is pending
	refusing    atomic.Bool           // see LacksSpace
	overdraft   int64                 // bytes that checkRoom has accepted since the last entries that fit
}

// measurement is a Space with the state of the log at its time.
type measurement struct {
	Space
	logged    int64 // entrySizes.total
	unflushed int64 // bytes of the entries that the state's files may lack
}

// setSpace stores a measurement. The state is on the disk up to the index flushed.
func (r *raftLog) setSpace(s Space, flushed uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.space.measurement.Store(&measurement{Space: s, logged: r.sizes.total, unflushed: r.sizes.bytesAfter(flushed)})
}

func (s *logSpace) current() Space {
	if m := s.measurement.Load(); m != nil {
		return m.Space
	}
	return Space{}
}

// soleMemberTrailingBytes is how much log a sole member keeps before a snapshot:
// nobody else needs it. raft-wal deletes whole segments only, so it keeps more
// than that.
const soleMemberTrailingBytes = 1 << 20

// nextTrailingBytes returns how much log the next snapshot keeps. While writes go on,
// that is at least SnapshotBytes: a follower that lags by less needs no checkpoint, for
// which it may have no space.
func (n *Node) nextTrailingBytes() int64 {
	keep := n.config.TrailingBytes
	if n.isSoleVoter() && len(n.servers()) == 1 {
		keep = min(keep, soleMemberTrailingBytes)
	}
	if s := n.log.space.current(); s.Measured {
		keep = min(keep, max(s.Spare/2, n.config.SnapshotBytes))
	}
	if trim := n.log.space.trimTo.Swap(nil); trim != nil {
		keep = min(keep, *trim)
	}
	return keep
}

// bytes returns the approximate size of the entries in the log.
func (r *raftLog) bytes() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.sizes.marks) == 0 {
		return 0
	}
	return r.sizes.total - r.sizes.marks[0].total
}

var errNoRoom = errors.New("raft: the member's disk is full; it catches up when it has space")

// maxOverdraft is how many bytes of entries a member that the quorum needs accepts although
// they may not fit. They may be the deletes that free its disk, or a new leader's first
// entry, before which it cannot flush.
const maxOverdraft = 256 << 10

// checkRoom refuses the entries of a request that the member has no space for. Only the
// holder of the transport's log may call it.
func (r *raftLog) checkRoom(request *hraft.AppendEntriesRequest) error {
	m := r.space.measurement.Load()
	if m == nil || !m.Measured || len(request.Entries) == 0 {
		return nil
	}
	if last, err := r.LastIndex(); err == nil && request.PrevLogEntry > max(last, r.snapshot().index) {
		return nil // hraft stores nothing, and tells a new leader where the log ends
	}
	var bytes int64
	for _, l := range request.Entries {
		bytes += int64(len(l.Data)) + entryOverhead
	}
	r.mu.Lock()
	unmeasured := r.sizes.total - m.logged + bytes
	r.mu.Unlock()
	// An entry is written to the log, and later to the state. The second counts twice: the
	// state adds a history, and a new segment may preallocate half of the free space.
	left := m.Room - unmeasured - 2*(m.unflushed+unmeasured)
	switch {
	case left >= m.Margin, !m.Dispensable && left >= m.Margin/4:
		r.space.overdraft = 0
	case !m.Dispensable && r.space.overdraft+bytes <= maxOverdraft:
		r.space.overdraft += bytes
	default:
		r.space.refusing.Store(true)
		return errNoRoom
	}
	r.space.refusing.Store(false)
	return nil
}

var errCheckpointTooLarge = errors.New("raft: the member's disk has no space for a checkpoint beside its data: delete keys and compact, or free space there")

// roomReader fails when a checkpoint no longer fits on the disk. The checkpoint is
// built beside the state, and must not take the space that the member needs to run. It
// may always take half of the room, because a small one frees a full disk.
type roomReader struct {
	from  io.Reader
	space *logSpace

	margin int64        // set by the first measurement
	seen   *measurement // the newest measurement
	read   int64        // since it was made
}

func (r *roomReader) Read(b []byte) (int, error) {
	if s := r.space.measurement.Load(); s != r.seen {
		if r.seen == nil {
			r.margin = min(s.Margin, s.Room/2)
		}
		r.seen, r.read = s, 0
	}
	if r.seen != nil && r.seen.Measured && r.read > r.seen.Room-r.margin {
		return 0, errCheckpointTooLarge
	}
	n, err := r.from.Read(b)
	r.read += int64(n)
	return n, err
}

// minStepBytes is the least that fitDisk chooses.
const minStepBytes = 1 << 20

// fitDisk makes segments and snapshot intervals a twentieth of a small disk. The log
// grows and shrinks in these steps, and several must fit into the disk's reserve.
func (c *Config) fitDisk() {
	var st syscall.Statfs_t
	if syscall.Statfs(c.Dir, &st) != nil && syscall.Statfs(filepath.Dir(c.Dir), &st) != nil || st.Blocks == 0 {
		return // Open reports a directory that cannot be used
	}
	step := max(int64(st.Blocks)*st.Bsize/20/minStepBytes, 1) * minStepBytes
	c.SegmentBytes = cmp.Or(c.SegmentBytes, int(min(step, int64(wal.DefaultSegmentSize))))
	c.SnapshotBytes = cmp.Or(c.SnapshotBytes, min(step, defaultSnapshotBytes))
}
