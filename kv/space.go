// SPDX-License-Identifier: Apache-2.0

package kv

// Space tells the store how to treat a nearly full disk.
type Space struct {
	// Short makes Pebble rewrite blob files at a much lower share of garbage, so that a history
	// compaction of a small part of the data frees its space.
	Short bool
	// Margin is the free space, in bytes, that Pebble compactions leave for flushes and
	// for the raft log. Zero: a compaction that fills the disk stops the store.
	Margin int64
}

// SetSpace changes how the store treats its disk. It also retries a Pebble compaction that did
// not fit, if space was freed since.
func (s *Store) SetSpace(space Space) {
	s.db.Space.Set(space.Margin, space.Short)
	if s.LacksSpace() && s.db.Space.HasGrown() {
		s.db.Scheduler.NoteSpace()
	}
}

// LacksSpace reports whether a Pebble compaction did not fit, and neither has the disk gained space
// since nor has Pebble caught up. It takes no lock.
func (s *Store) LacksSpace() bool { return s.db.Scheduler.LacksSpace() }

// Size returns the bytes on disk, including those that the next flush will
// write, and how many of them hold live data. After a failure has blocked Pebble,
// it returns the last result, or zeros.
func (s *Store) Size() (total, inUse int64) { return s.db.Size() }
