// SPDX-License-Identifier: Apache-2.0

package kv

// diskSize is a result of Size.
type diskSize struct{ total, inUse int64 }

// Size returns the bytes on disk, including those that the next flush will
// write, and how many of them hold live data. After a failure has blocked Pebble,
// it returns the last result, or zeros.
func (s *Store) Size() (total, inUse int64) {
	measured := make(chan diskSize, 1)
	go func() { // it may wait forever for a lock of a halted Pebble
		total, inUse := s.measure()
		measured <- diskSize{total, inUse}
	}()
	select {
	case size := <-measured:
		s.lastSize.Store(&size)
		return size.total, size.inUse
	case <-s.halted:
		if last := s.lastSize.Load(); last != nil {
			return last.total, last.inUse
		}
		return 0, 0
	}
}

func (s *Store) measure() (total, inUse int64) {
	m := s.db.Metrics()
	m.BlobFiles.Local.LiveSize = m.BlobFiles.LiveSize // Pebble counts the first from zero at each Open
	total = int64(m.DiskSpaceUsage()) + max(s.committedBytes.Load()-s.flushedBytes.Load(), 0)
	inUse = total - int64(m.Table.ObsoleteSize+m.Table.ZombieSize+m.BlobFiles.ObsoleteSize+m.BlobFiles.ZombieSize)
	return total, max(inUse, 0)
}
