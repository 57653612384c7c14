// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"cmp"
	"slices"
	"sync"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/transport"
)

// backlogs are the entries that members lack after their checkpoints. More than the trailing
// log may be written while a large one is sent. If that were truncated, the member would need
// the next checkpoint, for as long as the writes go on.
type backlogs struct {
	mu       sync.Mutex
	sending  []uint64                    // guarded by mu; the indexes of the open checkpoints
	byMember map[hraft.ServerID]*backlog // guarded by mu
}

type backlog struct {
	leadership *leadership
	checkpoint *transport.OutgoingCheckpoint
	index      uint64 // the last entry that the member has
	limit      int64  // bytes from which the member counts as gone or too slow; zero while it installs
}

// open notes a checkpoint until closed is called.
func (b *backlogs) open(index uint64) (closed func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.sending = append(b.sending, index)
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		i := slices.Index(b.sending, index)
		b.sending = slices.Delete(b.sending, i, i+1)
	}
}

// oldestOpen returns the lowest index of an open checkpoint, or zero.
func (b *backlogs) oldestOpen() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.sending) == 0 {
		return 0
	}
	return slices.Min(b.sending)
}

// keepBacklog is called when a member has received a checkpoint.
func (s *snapshotter) keepBacklog(l *leadership, id hraft.ServerID, c *transport.OutgoingCheckpoint) {
	s.backlogs.mu.Lock()
	defer s.backlogs.mu.Unlock()
	if s.backlogs.byMember == nil {
		s.backlogs.byMember = map[hraft.ServerID]*backlog{}
	}
	s.backlogs.byMember[id] = &backlog{leadership: l, checkpoint: c, index: c.Index}
}

// firstNeeded returns the first entry that open checkpoints and backlogs need, or zero. It
// forgets the backlogs that have ended. All end when the log has to make room.
func (s *snapshotter) firstNeeded(trimming bool) uint64 {
	l, _ := s.leadership.current()
	servers, space := s.servers(), s.store.Log.Space()
	yields := trimming || space.Measured && space.Spare <= s.config.SnapshotBytes
	trailing := s.nextTrailingBytes(nil)
	s.backlogs.mu.Lock()
	defer s.backlogs.mu.Unlock()
	needed := slices.Clone(s.backlogs.sending)
	for id, b := range s.backlogs.byMember {
		b.index = max(b.index, s.transport.MatchIndex(id, s.raft.CurrentTerm()))
		size := s.store.Log.BytesAfter(b.index)
		replicating := b.checkpoint.TokenEnded.Load() // until then, the size says nothing about the member
		if replicating {
			b.limit = cmp.Or(b.limit, 2*size+s.config.TrailingBytes)
		}
		listed := slices.ContainsFunc(servers, func(s hraft.Server) bool { return s.ID == id })
		switch {
		case b.leadership != l || !listed || replicating && size <= trailing/2:
			delete(s.backlogs.byMember, id)
		case yields || replicating && size > b.limit:
			s.config.Logger.Warn("member lags too far after its checkpoint, and may need another",
				"member", string(id), "bytes", size)
			delete(s.backlogs.byMember, id)
		default:
			needed = append(needed, b.index)
		}
	}
	if len(needed) == 0 {
		return 0
	}
	return slices.Min(needed)
}
