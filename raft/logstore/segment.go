// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"github.com/hashicorp/raft-wal/segment"
)

// raft-wal takes the first frame of the last segment that it cannot read for the
// end of the log. That is right for a torn write, and loses acknowledged entries
// otherwise. This file tells the two apart.
//
// A segment is a header and a series of batches. A batch is one write and one
// fsync. Frames are padded to 8 bytes, and numbers are little endian:
//
//	batch:  entry... | index, if the segment is full | commit
//	entry:  1 | 0 0 0     | length, 4 bytes | raft index, uvarint | ...
//	index:  2 | 0 0 0     | length, 4 bytes | 4 bytes for each entry of the segment
//	commit: 3 | stamp, 3  | crc32c of the batch before this frame; the first includes the header
//
// A power loss tears only the last batch, and leaves each of its sectors either
// written or as it was. The stamp, which raft-wal ignores, encodes the number of
// sectors that the batch fills with zeros. It also promises that only zeros followed
// the batch when it was written. After a stamped batch, a torn one therefore has more
// zero sectors than it was written with, and any other defect is corruption.
//
// The stamp is never 0, and it includes a hash of the segment's first index and the
// batch's offset. Frames inside a client's value, such as a copy of a segment, thus do
// not pass for a later batch. The hash is no secret: a client that predicts the offset
// of its value can still make a torn write look corrupt.
//
// Older versions write no stamp and do not erase a torn batch, so anything may
// follow their last batch. There, only a later batch or a single flipped bit proves
// corruption, and a bit in the data only if the batch has no sector of zeros. A torn batch
// looks corrupt if it follows another torn one that was not erased.
const (
	segmentHeaderBytes = 32
	frameHeaderBytes   = 8
	sectorBytes        = 512
	maxStamp           = 1<<24 - 1
)

var crcTable = crc32.MakeTable(crc32.Castagnoli)

// segmentData is the content of a segment. Zeros at its end may be missing.
type segmentData struct {
	data []byte
	base uint64 // the index of the first entry
}

// batch is the result of following the frames of one write.
type batch struct {
	start    int
	first    uint64 // index of the first entry
	next     uint64 // index after the last entry that was read
	previous int    // offset of the last frame before stop
	stop     int    // offset of the commit frame, or of the frame that cannot be read
	end      int    // of the bytes that were examined; may lie beyond the data
	complete bool   // stop is a commit frame
}

// findEnd returns the offset after the last intact batch. It fails unless a
// torn write explains what follows. Earlier batches with readable frames are left to
// the checksums of their entries, because most are older than the snapshot.
func (s segmentData) findEnd() (int, error) {
	tail, stamped := s.readBatch(0, s.base), true
	for b := tail; b.complete; {
		next := s.readBatch(b.end, b.next)
		if s.intact(b) {
			tail, stamped = next, s.stamp(b) != 0
		}
		b = next
	}
	if isZero(s.data[tail.start:]) {
		return tail.start, nil
	}
	torn := s.lacksSector(tail, stamped)
	bit, flipped := s.flippedFrameBit(tail)
	if !flipped && !torn {
		bit, flipped = s.flippedDataBit(tail)
	}
	corrupt := fmt.Sprintf("corrupt in the write that begins at byte %d with entry %d", tail.start, tail.first)
	if flipped {
		return 0, fmt.Errorf("%s: bit %d of byte %d is flipped", corrupt, bit%8, bit/8)
	}
	if later, found := s.batchAfter(tail, stamped && tail.start > 0); found {
		return 0, fmt.Errorf("%s: entry %d follows intact at byte %d", corrupt, later.first, later.start)
	}
	if stamped && !torn {
		return 0, fmt.Errorf("%s: no power loss explains its content", corrupt)
	}
	return tail.start, nil
}

// readBatch follows the frames of a batch whose first entry has the index.
func (s segmentData) readBatch(start int, first uint64) batch {
	at := max(start, segmentHeaderBytes)
	b := batch{start: start, first: first, next: first, previous: at, stop: at}
	for {
		b.end = b.stop + frameHeaderBytes
		if b.end > len(s.data) {
			return b
		}
		kind, length := s.data[b.stop], uint64(binary.LittleEndian.Uint32(s.data[b.stop+4:]))
		switch {
		case kind == segment.FrameCommit && b.next > first:
			b.complete = true
			return b
		case kind == segment.FrameIndex && b.next > first && length == 4*(b.next-s.base):
		case kind != segment.FrameEntry || length > segment.MaxEntrySize:
			return b
		case s.indexAt(b.stop) != b.next:
			b.end += 8
			return b
		default:
			b.next++
		}
		b.previous, b.stop = b.stop, b.end+int(length+7)&^7
	}
}

func (s segmentData) indexAt(frame int) uint64 {
	index, _ := binary.Uvarint(s.data[frame+frameHeaderBytes:])
	return index
}

// syndrome is 0 if a complete batch matches its checksum.
func (s segmentData) syndrome(b batch) uint32 {
	return crc32.Checksum(s.data[b.start:b.stop], crcTable) ^ binary.LittleEndian.Uint32(s.data[b.stop+4:])
}

func (s segmentData) intact(b batch) bool { return b.complete && s.syndrome(b) == 0 }

func (s segmentData) stamp(b batch) int { return int(binary.LittleEndian.Uint32(s.data[b.stop:]) >> 8) }

// lacksSector reports whether a batch has a sector that may not have been written.
func (s segmentData) lacksSector(b batch, afterStamp bool) bool {
	if b.end > len(s.data) {
		return true
	}
	if !b.complete { // only the sector with the bytes that cannot be read explains them
		sector := (b.end - 1) / sectorBytes * sectorBytes
		return isZero(s.data[max(sector, b.start):min(sector+sectorBytes, len(s.data))])
	}
	written := 0
	if afterStamp && s.stamp(b) != 0 {
		written = (s.stamp(b) - 1 + maxStamp - placeHash(s.base, int64(b.start))) % maxStamp
	}
	return zeroSectors(s.data[b.start:b.end], int64(b.start)) > written
}

// flippedFrameBit looks for one bit that keeps the frames of a batch from being
// followed, and returns its position in the segment.
func (s segmentData) flippedFrameBit(b batch) (bit int, found bool) {
	for _, frame := range []int{b.previous, b.stop} {
		for bit := 8 * frame; bit < 8*min(frame+frameHeaderBytes+8, len(s.data)); bit++ {
			s.data[bit/8] ^= 1 << (bit % 8)
			found = s.intact(s.readBatch(b.start, b.first))
			s.data[bit/8] ^= 1 << (bit % 8)
			if found {
				return bit, true
			}
		}
	}
	return 0, false
}

// flippedDataBit looks for one bit that explains the wrong checksum of a batch.
// A CRC is linear: the effect of a bit depends only on its distance from the end.
func (s segmentData) flippedDataBit(b batch) (bit int, found bool) {
	if !b.complete {
		return 0, false
	}
	syndrome, effect := s.syndrome(b), uint32(1)
	for bit := 8*b.stop - 1; bit >= 8*b.start; bit-- {
		effect = effect>>1 ^ crc32.Castagnoli&-(effect&1)
		if effect == syndrome {
			return bit, true
		}
	}
	return 0, false
}

// batchAfter looks for an intact batch with later entries. It was written after the
// fsync of the broken one had returned. With needStamp only a batch with the right
// stamp counts.
func (s segmentData) batchAfter(broken batch, needStamp bool) (batch, bool) {
	for at := broken.previous + frameHeaderBytes; at+frameHeaderBytes < len(s.data); at += frameHeaderBytes {
		if s.data[at] != segment.FrameEntry {
			continue
		}
		index := s.indexAt(at)
		if index <= broken.first || index-broken.first > uint64(at-broken.start)/frameHeaderBytes {
			continue
		}
		b := s.readBatch(at, index)
		if s.intact(b) && (!needStamp || s.stamp(b) == stampOf(s.data[at:b.end], s.base, int64(at))) {
			return b, true
		}
		at = b.previous
	}
	return batch{}, false
}

// stampBatch adds the stamp to a batch that will be written at an offset of a segment.
func stampBatch(b []byte, base uint64, offset int64) {
	commit := b[len(b)-frameHeaderBytes:]
	binary.LittleEndian.PutUint32(commit, uint32(stampOf(b, base, offset))<<8|uint32(commit[0]))
}

func stampOf(b []byte, base uint64, offset int64) int {
	return 1 + (zeroSectors(b, offset)+placeHash(base, offset))%maxStamp
}

// placeHash returns a number below maxStamp for an offset of a segment.
func placeHash(base uint64, offset int64) int {
	const golden = 0x9e3779b97f4a7c15 // Fibonacci hashing
	return int(((base*golden ^ uint64(offset)) * golden >> 32) % maxStamp)
}

func zeroSectors(b []byte, offset int64) (count int) {
	for n := sectorBytes - int(offset%sectorBytes); len(b) > 0; n = sectorBytes {
		n = min(n, len(b))
		if isZero(b[:n]) {
			count++
		}
		b = b[n:]
	}
	return count
}

const blockBytes = 4 << 10

var zeroBlock [blockBytes]byte

func isZero(b []byte) bool {
	for len(b) > blockBytes && bytes.Equal(b[:blockBytes], zeroBlock[:]) {
		b = b[blockBytes:]
	}
	return len(b) <= blockBytes && bytes.Equal(b, zeroBlock[:len(b)])
}
