// SPDX-License-Identifier: Apache-2.0

package raft

import "sync"
import hraft "github.com/hashicorp/raft"

// backlogs are the entries that members lack after their checkpoints. More than the trailing
// log may be written while a large one is sent. If that were truncated, the member would need
// the next checkpoint, for as long as the writes go on.
type backlogs struct {
	mu       sync.Mutex
	byMember map[hraft.ServerID]*backlog // guarded by mu
}

type backlog struct {
	leadership *leadership
	index      uint64 // the last entry that the member has
	limit      int64  // bytes from which the member counts as gone or too slow
}

// keepBacklog is called when a member has received the checkpoint at an index.
func (s *snapshotter) keepBacklog(l *leadership, id hraft.ServerID, index uint64) {
	s.backlogs.mu.Lock()
	defer s.backlogs.mu.Unlock()
	if s.backlogs.byMember == nil {
		s.backlogs.byMember = map[hraft.ServerID]*backlog{}
	}
	s.backlogs.byMember[id] = &backlog{l, index, 2*s.store.Log.BytesAfter(index) + s.config.TrailingBytes}
}

// backlogBytes returns the size of the largest backlog, and forgets those that have ended.
func (s *snapshotter) backlogBytes() (largest int64) {
	l, _ := s.leadership.current()
	s.backlogs.mu.Lock()
	defer s.backlogs.mu.Unlock()
	for id, b := range s.backlogs.byMember {
		b.index = max(b.index, s.transport.MatchIndex(id, s.raft.CurrentTerm()))
		size := s.store.Log.BytesAfter(b.index)
		if b.leadership != l || size <= s.config.TrailingBytes/2 || size > b.limit {
			delete(s.backlogs.byMember, id)
			continue
		}
		largest = max(largest, size)
	}
	return largest
}
