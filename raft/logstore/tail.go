// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"sync"

	"github.com/hashicorp/raft-wal/types"
)

// tail is the segment that is written to. raft-wal goes on reading through it when it is
// full. Its writer has a buffer of up to twice the largest batch, which would stay in
// memory for each segment of the log. So a reader replaces the writer then.
type tail struct {
	files segmentFiles
	info  types.SegmentInfo

	mu     sync.RWMutex // held to replace writer, and shared to use it
	writer types.SegmentWriter

	appendError error // of the first failed Append; raft-wal never calls Append concurrently
}

// Append refuses every batch after one has failed. raft-wal's writer would put it at the
// offset of the failed one, which may be in the file. The rest of a longer batch would then
// follow it, and the next start would refuse the segment as corrupt (segment.go).
func (t *tail) Append(entries []types.LogEntry) error {
	if t.appendError != nil {
		return t.appendError
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	t.appendError = t.writer.Append(entries)
	return t.appendError
}

// Sealed is called after each write. raft-wal begins a rotation if the segment is full.
func (t *tail) Sealed() (sealed bool, indexStart uint64, err error) {
	sealed, indexStart, err = t.writer.Sealed() // without mu: only this goroutine replaces writer
	if sealed && err == nil {
		t.releaseWriter(indexStart)
	}
	return sealed, indexStart, err
}

// ForceSeal is called before the end of the log is cut off. It writes nothing, and returns
// the offset 0, which marks a segment without an index; openTruncated reads such a segment.
//
// raft-wal's writer would append a batch with only the index, before the list of segments
// is updated. After a crash between the two, the last segment would be sealed although it
// is not full, and raft-wal would refuse every write. Released versions of cleat, to which
// a member may be downgraded, also take a batch without entries for corruption.
func (t *tail) ForceSeal() (indexStart uint64, err error) { return 0, nil }

func (t *tail) releaseWriter(indexStart uint64) {
	info, writer := t.info, t.writer
	info.IndexStart, info.MaxIndex = indexStart, writer.LastIndex()
	reader, err := t.files.Filer.Open(info)
	if err != nil {
		return // the writer can serve the reads too
	}
	t.mu.Lock()
	t.writer = fullSegment{reader, info}
	t.mu.Unlock()
	_ = writer.Close() // all its writes are fsynced
}

func (t *tail) LastIndex() uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.writer.LastIndex()
}

func (t *tail) GetLog(index uint64) (*types.PooledBuffer, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.writer.GetLog(index)
}

func (t *tail) Close() error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.writer.Close()
}

// fullSegment is a reader that behaves like the writer of a sealed segment.
type fullSegment struct {
	types.SegmentReader
	info types.SegmentInfo
}

func (s fullSegment) Append([]types.LogEntry) error { return types.ErrSealed }
func (s fullSegment) Sealed() (bool, uint64, error) { return true, s.info.IndexStart, nil }
func (s fullSegment) ForceSeal() (uint64, error)    { return s.info.IndexStart, nil }
func (s fullSegment) LastIndex() uint64             { return s.info.MaxIndex }
