// SPDX-License-Identifier: Apache-2.0

package keyset

import (
	"bytes"
	"cmp"
	"fmt"
	"hash/crc32"
	"io"
	"math/bits"
	"slices"

	"github.com/klauspost/compress/s2"
)

// File is where an arena spills blocks. Its content need not survive a crash.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
}

// Arena stores the blocks of lists: in memory up to a limit, and then in a file. A spilled
// block leaves about a thirtieth of its size in memory. One goroutine uses an arena, its
// lists and its maps.
//
// Spilled blocks are compressed like the blocks of Pebble's tables. The disk space for a delete is
// estimated from the size of the store, but with prefix compression alone its keys may take a
// hundred times as much.
type Arena struct {
	room   int // the bytes of memory that blocks may still use
	create func() (File, error)

	file File            // nil before the first block is spilled
	size int64           // the size of the file
	free map[int][]int64 // the offsets of released slots, by slotSize
	err  error

	compressed []byte // the block that was last written or read
}

// block is a part of a list.
type block struct {
	from []byte // separator: above all keys of earlier blocks, and at most this block's first key
	data []byte // nil: it is in the file

	offset int64
	length int32
	crc    uint32
}

// NewArena returns an arena that calls create when its blocks first exceed limit bytes.
func NewArena(limit int, create func() (File, error)) *Arena {
	return &Arena{room: limit, create: create}
}

// Err returns the first error of the file. If there is one, reads may have missed keys.
func (a *Arena) Err() error { return a.err }

// Spilled reports whether the arena has tried to create its file.
func (a *Arena) Spilled() bool { return a.free != nil }

// Close closes the file, which the caller then removes.
func (a *Arena) Close() error {
	if a.file == nil {
		return nil
	}
	return a.file.Close()
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// slotSize rounds a length up to one of eight sizes between a power of two and the next.
func slotSize(length int) int {
	step := 1 << max(bits.Len(uint(length))-4, 0)
	return (length + step - 1) &^ (step - 1)
}

// store copies the data of a block.
func (a *Arena) store(b block) block {
	if len(b.data) <= a.room {
		a.room -= len(b.data)
		return block{from: b.from, data: bytes.Clone(b.data)}
	}
	if !a.Spilled() {
		a.free = make(map[int][]int64)
		a.file, a.err = a.create()
	}
	//lint:ignore SA1019 its successor is another module, and stored values need S2 anyway
	a.compressed = s2.Encode(a.compressed[:cap(a.compressed)], b.data)
	spilled := block{
		from:   b.from,
		offset: a.allocate(slotSize(len(a.compressed))),
		length: int32(len(a.compressed)),
		crc:    crc32.Checksum(a.compressed, castagnoli),
	}
	if a.err == nil {
		_, a.err = a.file.WriteAt(a.compressed, spilled.offset)
	}
	return spilled
}

func (a *Arena) allocate(slot int) (offset int64) {
	if free := a.free[slot]; len(free) > 0 {
		a.free[slot] = free[:len(free)-1]
		return free[len(free)-1]
	}
	a.size += int64(slot)
	return a.size - int64(slot)
}

// load returns the data of a block, which may be in buffer. It returns nil after an error.
func (a *Arena) load(b block, buffer *[]byte) []byte {
	if b.data != nil || a.err != nil {
		return b.data
	}
	a.compressed = slices.Grow(a.compressed[:0], int(b.length))[:b.length]
	data := a.compressed
	if n, err := a.file.ReadAt(data, b.offset); n < len(data) || crc32.Checksum(data, castagnoli) != b.crc {
		a.err = cmp.Or(err, fmt.Errorf("the block at offset %d has a wrong checksum", b.offset))
		return nil
	}
	*buffer, a.err = s2.Decode((*buffer)[:cap(*buffer)], data)
	return *buffer
}

func (a *Arena) release(b block) {
	if b.data != nil {
		a.room += len(b.data)
		return
	}
	slot := slotSize(int(b.length))
	a.free[slot] = append(a.free[slot], b.offset)
}
