// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/go-msgpack/v2/codec"
	hraft "github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

// Salvage calls fn for the entries that it can decode from a log that may be corrupt, at
// least for those from an index on. It only reads. The caller verifies each entry, and finds
// the gaps. ends is false if entries may be missing after the last one.
func Salvage(kind, path string, from uint64, fn func(*hraft.Log)) (ends bool) {
	decode := func(decode func(*hraft.Log) error) {
		var l hraft.Log
		if CatchPanic(func() error { return decode(&l) }) == nil {
			fn(&l)
		}
	}
	if kind == BoltDB {
		return salvageBucket(path, "logs", func(value []byte) {
			decode(func(l *hraft.Log) error { return codec.NewDecoderBytes(value, new(codec.MsgpackHandle)).Decode(l) })
		}) == nil
	}
	segments := listSegments(path)
	for i, info := range segments {
		limit := uint64(math.MaxUint64) // a later segment replaces the entries from its first on
		for _, later := range segments[i+1:] {
			limit = min(limit, later.BaseIndex)
		}
		if limit <= from && i < len(segments)-1 {
			continue
		}
		s := segmentData{readSectors(filepath.Join(path, segment.FileName(info))), info.BaseIndex}
		ends = s.salvage(func(index uint64, entry []byte) {
			if index < limit {
				decode(func(l *hraft.Log) error { return new(wal.BinaryCodec).Decode(entry, l) })
			}
		})
	}
	return ends
}

// listSegments returns the segments, oldest first. The list of raft-wal may be corrupt, but
// only it knows those that were lost.
func listSegments(dir string) []types.SegmentInfo {
	var state types.PersistentState
	decode := func(value []byte) { _ = json.Unmarshal(value, &state) }
	if salvageBucket(filepath.Join(dir, metadb.FileName), metadb.MetaBucket, decode) != nil {
		state.Segments = nil
	}
	byID := map[uint64]types.SegmentInfo{}
	for _, info := range state.Segments {
		byID[info.ID] = info
	}
	files, _ := os.ReadDir(dir) // the listed ones are then unreadable
	for _, f := range files {
		var info types.SegmentInfo
		if _, err := fmt.Sscanf(f.Name(), "%020d-%016x.wal", &info.BaseIndex, &info.ID); err == nil {
			byID[info.ID] = info
		}
	}
	return slices.SortedFunc(maps.Values(byID), func(a, b types.SegmentInfo) int { return cmp.Compare(a.ID, b.ID) })
}

// readSectors returns the content of a file, with ones in place of unreadable sectors.
func readSectors(path string) []byte {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()                  // it is only read
	size, _ := f.Seek(0, io.SeekEnd) // zero after an error
	data := make([]byte, size)
	for at := 0; at < len(data); {
		n, _ := f.ReadAt(data[at:], int64(at)) // the next sector follows the error
		at += n
		at += copy(data[at:], bytes.Repeat([]byte{0xff}, sectorBytes-at%sectorBytes))
	}
	return data
}

// salvage calls fn for each entry with a readable frame. It corrects a flipped bit in each
// batch, which the checksum of the entry then confirms. It reports whether only the
// preallocated zeros follow the last intact batch.
func (s segmentData) salvage(fn func(index uint64, entry []byte)) (ends bool) {
	stamped := false
	for b := s.readBatch(0, s.base); ; {
		if isZero(s.data[b.start:]) {
			return b.end <= len(s.data)
		}
		if !s.intact(b) {
			bit, flipped := s.flippedFrameBit(b)
			if !flipped {
				bit, flipped = s.flippedDataBit(b)
			}
			if flipped {
				s.data[bit/8] ^= 1 << (bit % 8)
				b = s.readBatch(b.start, b.first)
			}
		}
		for at, index := max(b.start, segmentHeaderBytes), b.first; index < b.next; index++ {
			length := int(binary.LittleEndian.Uint32(s.data[at+4:]))
			at += frameHeaderBytes
			if at+length+frameHeaderBytes > len(s.data) {
				break
			}
			fn(index, s.data[at:at+length])
			at += (length + 7) &^ 7
		}
		if s.intact(b) {
			stamped, b = s.stamp(b) != 0, s.readBatch(b.end, b.next)
			continue
		}
		later, found := s.batchAfter(b, true)
		if !found && !stamped {
			later, found = s.batchAfter(b, false)
		}
		b = later
		if !found {
			return false
		}
	}
}

// salvageBucket calls fn for the values in the well-formed pages of a bolt file's bucket. It
// fails if the last of them may be missing.
func salvageBucket(path, bucket string, fn func(value []byte)) error {
	f, root := &boltFile{path: path}, uint64(0)
	err := CatchPanic(func() error { // bbolt reads only the meta pages, and needs one of them
		db, err := bbolt.Open(path, 0, &bbolt.Options{Timeout: lockTimeout, ReadOnly: true})
		if err != nil {
			return err
		}
		defer db.Close() // it is only read
		f.pageSize = db.Info().PageSize
		return db.View(func(tx *bbolt.Tx) error { root = uint64(tx.Cursor().Bucket().Root()); return nil })
	})
	if err != nil {
		return err
	}
	return f.read(func(file io.ReaderAt, size int64, pageSize int) error {
		pages, found := uint64(size)/uint64(pageSize), false
		p := &boltPages{file: file, pageSize: uint64(pageSize), pages: pages, used: make([]bool, pages)}
		p.walk(root, nil, keyRange{}, true, func(b element) {
			if string(b.key) == bucket && len(b.value) >= bucketHeaderBytes {
				visit := func(e element) { fn(e.value) }
				found = p.walk(native.Uint64(b.value), b.value[bucketHeaderBytes:], keyRange{}, false, visit)
			}
		})
		current, err := sumPages(file, size, pageSize)
		sum, _ := os.ReadFile(path + checksumSuffix) // an unreadable checksum lapses
		stored, intact := decodeChecksum(sum)
		mismatch := intact && stored.transaction >= current.transaction && stored != current
		if !found || mismatch {
			return errors.New("corrupt: its last entries do not match its checksum")
		}
		return err
	})
}

// walk calls fn for the elements of the well-formed leaves below a page, or of an inline
// page. It reports whether the last leaf was among them.
func (p *boltPages) walk(id uint64, page []byte, keys keyRange, top bool, fn func(element)) (last bool) {
	var err error
	if id != 0 {
		page, err = p.read(id)
	}
	if err != nil || len(page) < pageHeaderBytes {
		return false
	}
	elements, last := parsePage(page, keys, top)
	for i, e := range elements {
		if native.Uint16(page[8:]) == leafPage {
			fn(e)
			continue
		}
		below := keyRange{e.key, keys.to}
		if i+1 < len(elements) {
			below.to = elements[i+1].key
		}
		last = p.walk(e.page, nil, below, top, fn)
	}
	return last
}
