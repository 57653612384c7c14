// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"errors"
	"io"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"
)

// Space is a measurement of the disk. raft.Space documents its fields.
type Space struct {
	Measured     bool
	Spare        int64
	Room, Margin int64
	Dispensable  bool
	Pinned       int64
}

// logSpace limits the log. The zero value is ready for use.
type logSpace struct {
	measurement atomic.Pointer[measurement]
	refusing    atomic.Bool // see LacksSpace
	overdraft   int64       // bytes that CheckRoom has accepted since the last entries that fit
}

// measurement is a Space with the state of the log at its time.
type measurement struct {
	Space
	logged    int64 // entrySizes.total
	unflushed int64 // bytes of the entries that the state's files may lack
}

// SetSpace stores a measurement. The state is on the disk up to the index flushed.
func (r *Log) SetSpace(s Space, flushed uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.space.measurement.Store(&measurement{Space: s, logged: r.sizes.total, unflushed: r.sizes.bytesAfter(flushed)})
}

// Space returns the newest measurement.
func (r *Log) Space() Space {
	if m := r.space.measurement.Load(); m != nil {
		return m.Space
	}
	return Space{}
}

// LacksSpace reports whether the last entries or checkpoint were refused for lack of space.
func (r *Log) LacksSpace() bool { return r.space.refusing.Load() }

// SetLacksSpace records whether the last checkpoint was refused for lack of space.
func (r *Log) SetLacksSpace(lacks bool) { r.space.refusing.Store(lacks) }

// Bytes returns the approximate size of the entries in the log.
func (r *Log) Bytes() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.sizes.marks) == 0 {
		return 0
	}
	return r.sizes.total - r.sizes.marks[0].total
}

// BytesAfter returns at least the size of the log's entries after an index.
func (r *Log) BytesAfter(index uint64) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sizes.bytesAfter(index)
}

// IndexAfter returns the first entry with which those after an index certainly exceed a
// number of bytes, or the largest number if there is none.
func (r *Log) IndexAfter(index uint64, bytes int64) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sizes.indexAfter(index, bytes)
}

// BytesWritten returns a count that rises by the size of each entry written.
func (r *Log) BytesWritten() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sizes.total
}

var errNoRoom = errors.New("raft: the member's disk is full; it catches up when it has space")

// maxOverdraft is how many bytes of entries a member that the quorum needs accepts although
// they may not fit. They may be the deletes that free its disk, or a new leader's first
// entry, before which it cannot flush.
const maxOverdraft = 256 << 10

// CheckRoom refuses the entries of a request that the member has no space for. Only the
// holder of the transport's log may call it.
func (r *Log) CheckRoom(request *hraft.AppendEntriesRequest) error {
	m := r.space.measurement.Load()
	if m == nil || !m.Measured || len(request.Entries) == 0 {
		return nil
	}
	if last, err := r.LastIndex(); err == nil && request.PrevLogEntry > max(last, r.snapshots.Newest().Index) {
		return nil // hraft stores nothing, and tells a new leader where the log ends
	}
	var bytes int64
	for _, l := range request.Entries {
		bytes += int64(len(l.Data)) + EntryOverhead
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

// ErrCheckpointTooLarge is the error of a checkpoint that does not fit on the disk.
var ErrCheckpointTooLarge = errors.New("raft: the member's disk has no space for a checkpoint beside its data: " +
	"delete keys and compact, or free space there")

// LimitCheckpoint returns a reader that fails with ErrCheckpointTooLarge when the
// checkpoint no longer fits on the disk.
func (r *Log) LimitCheckpoint(from io.Reader) io.Reader {
	return &roomReader{from: from, space: &r.space}
}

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
		return 0, ErrCheckpointTooLarge
	}
	n, err := r.from.Read(b)
	r.read += int64(n)
	return n, err
}
