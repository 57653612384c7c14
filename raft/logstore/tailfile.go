// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft-wal/types"
)

// tailDisk gives raft-wal the segment that it appends to as a tailFile.
type tailDisk struct{ Disk }

func (d tailDisk) Create(dir, name string, size uint64) (types.WritableFile, error) {
	base, err := baseIndex(name)
	if err != nil {
		return nil, err
	}
	f, err := d.Disk.Create(dir, name, size)
	if err != nil {
		return nil, err
	}
	return &tailFile{WritableFile: f, base: base}, nil
}

// OpenWriter refuses a corrupt segment.
func (d tailDisk) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.Disk.OpenWriter(dir, name)
	if err != nil {
		return nil, err
	}
	s, err := d.read(f, filepath.Join(dir, name))
	t := &tailFile{WritableFile: f, base: s.base}
	if err == nil {
		err = t.findEnd(s)
	}
	if err == nil {
		err = syncLastBatch(f, s, int(t.tornStart))
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return t, nil
}

// maxRewrite limits what syncLastBatch writes after the last batch. A file system that
// reports no holes would otherwise get the whole segment at each start.
const maxRewrite = 4 << 20

// syncLastBatch makes the batch before end durable, which the last process may have left
// in the page cache. The member must not acknowledge it, or write the next one, before.
// It is written again, because after a failed fsync Linux keeps the pages but no longer
// stores them. So is what follows it: zeros there may cover a torn batch on the disk.
func syncLastBatch(f types.WritableFile, s segmentData, end int) error {
	last := s.readBatch(0, s.base)
	for last.complete && last.end < end {
		last = s.readBatch(last.end, last.next)
	}
	if again := s.data[last.start:min(end+maxRewrite, len(s.data))]; len(again) > 0 {
		_, err := f.WriteAt(again, int64(last.start))
		if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) { // what follows the batch may be a hole
			_, err = f.WriteAt(again[:end-last.start], int64(last.start))
		}
		if err != nil {
			return err
		}
	}
	return f.Sync()
}

func (d tailDisk) read(f types.WritableFile, path string) (s segmentData, err error) {
	s.base, err = baseIndex(filepath.Base(path))
	if err != nil {
		return s, err
	}
	size, err := d.Size(path)
	if err != nil {
		return s, err
	}
	if sparse, ok := f.(*dataFile); ok {
		size = sparse.dataEnd()
	}
	s.data = make([]byte, size)
	if n, err := f.ReadAt(s.data, 0); n < len(s.data) {
		return s, err
	}
	return s, nil
}

// baseIndex returns the index of a segment's first entry, which is in its name.
func baseIndex(name string) (base uint64, err error) {
	_, err = fmt.Sscanf(name, "%020d-", &base)
	return base, err
}

// tailFile is the last segment. It stamps each batch (segment.go), and hides a torn
// one from raft-wal. The torn batch is erased only before the next write, so a start
// that is refused for another reason leaves the file as it was.
type tailFile struct {
	types.WritableFile
	base               uint64 // the index of the first entry
	tornStart, tornEnd int64
	torn               atomic.Bool // those bytes are not erased yet
}

func (t *tailFile) findEnd(s segmentData) error {
	end, err := s.findEnd()
	if err != nil {
		return err
	}
	last := len(s.data)
	for last > end && isZero(s.data[max(end, last-blockBytes):last]) {
		last -= blockBytes
	}
	t.tornStart, t.tornEnd = int64(end), int64(last)
	t.torn.Store(last > end)
	return nil
}

func (t *tailFile) ReadAt(b []byte, offset int64) (int, error) {
	n, err := t.WritableFile.ReadAt(b, offset)
	if t.torn.Load() && (err == nil || err == io.EOF) {
		clear(b[min(max(t.tornStart-offset, 0), int64(n)):n])
	}
	return n, err
}

// WriteAt writes one whole batch.
func (t *tailFile) WriteAt(b []byte, offset int64) (int, error) {
	if t.torn.Load() {
		if err := t.eraseTorn(); err != nil {
			return 0, err
		}
		t.torn.Store(false)
	}
	stampBatch(b, t.base, offset)
	return t.WritableFile.WriteAt(b, offset)
}

// eraseTorn puts the torn bytes back if the fsync fails. The disk still has them, and the
// next start would neither see them in the page cache nor store zeros beyond maxRewrite.
func (t *tailFile) eraseTorn() error {
	torn := make([]byte, t.tornEnd-t.tornStart)
	if n, err := t.WritableFile.ReadAt(torn, t.tornStart); n < len(torn) {
		return err
	}
	if _, err := t.WritableFile.WriteAt(make([]byte, len(torn)), t.tornStart); err != nil {
		return err
	}
	err := t.Sync()
	if err != nil {
		_, _ = t.WritableFile.WriteAt(torn, t.tornStart) // the member stops with the first error
	}
	return err
}
