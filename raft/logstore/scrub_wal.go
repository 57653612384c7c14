// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"path/filepath"
	"slices"
	"strings"

	hraft "github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/cleatd/cleat/internal/filesystem"
)

// LiveFiles returns the segments and their list.
func (w *walStore) LiveFiles(func(uint64, *hraft.Log) error) (files []filesystem.DiskFile) {
	for _, f := range w.live.Range {
		files = append(files, f.(filesystem.DiskFile))
	}
	slices.SortFunc(files, func(a, b filesystem.DiskFile) int { return strings.Compare(a.Path, b.Path) })
	if meta, ok := w.meta.(*boltMeta); ok {
		files = append(files, filesystem.DiskFile{Path: meta.file.path, Verify: meta.file.scrubSmall})
	}
	return files
}

// addLive makes a segment live until Delete. last returns its last fsynced entry.
func (s segmentFiles) addLive(info types.SegmentInfo, last func() uint64) {
	name := segment.FileName(info)
	path := filepath.Join(s.path, name)
	s.live.Store(info.ID, filesystem.DiskFile{Path: path, Verify: func(t filesystem.Throttle) error {
		f, err := s.disk.OpenReader(s.path, name)
		if err != nil {
			return err
		}
		return errors.Join(filesystem.ReadFromDisk(f, t, func(r io.ReaderAt) error { return verifyBatches(r, info, last()) }), f.Close())
	}})
}

func (s segmentFiles) newTail(info types.SegmentInfo, w types.SegmentWriter) *tail {
	t := &tail{files: s, info: info, writer: w}
	s.addLive(info, t.LastIndex)
	return t
}

func (s segmentFiles) Delete(base, id uint64) error {
	s.live.Delete(id)
	return s.Filer.Delete(base, id)
}

// verifyBatches checks the batches of a segment (segment.go) up to the one with the entry
// last, or with the segment's index. Nothing writes those again; later ones may be in flight or torn.
func verifyBatches(file io.ReaderAt, info types.SegmentInfo, last uint64) error {
	r := bufio.NewReader(io.NewSectionReader(file, 0, math.MaxInt64))
	sum, frame := crc32.New(crcTable), make([]byte, frameHeaderBytes)
	at, skip := int64(0), int64(segmentHeaderBytes)
	for start, next := at, info.BaseIndex; start < at || next <= last || uint64(at) < info.IndexStart; {
		_, err := io.CopyN(sum, r, skip)
		if err == nil {
			_, err = io.ReadFull(r, frame)
		}
		at, skip = at+skip+frameHeaderBytes, 0
		switch kind, value := frame[0], binary.LittleEndian.Uint32(frame[4:]); {
		case err == nil && kind == segment.FrameCommit && value == sum.Sum32():
			start = at
			sum.Reset()
		case err == nil && (kind == segment.FrameEntry && value <= segment.MaxEntrySize || kind == segment.FrameIndex):
			_, _ = sum.Write(frame) // never fails
			skip = (int64(value) + 7) &^ 7
			if kind == segment.FrameEntry {
				next++
			}
		default:
			return fmt.Errorf("the write that begins at byte %d does not match its checksum", start)
		}
	}
	return nil
}
