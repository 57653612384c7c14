// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"encoding/binary"
	"math/bits"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/kv/internal/codec"
)

// frameTag precedes each record of a range response on the wire. It is the tag
// of the field kvs of etcdserverpb.RangeResponse.
const frameTag = 2<<3 | byte(protowire.BytesType)

// A large result consists of blocks whose sizes double from minBlock to
// maxBlock. A larger record has a block of its own.
const (
	minBlock = 4 << 10
	maxBlock = 256 << 10
)

// pooledBlocks is the number of blocks of a result that are rounded up to a size class of
// blockPools. In a larger result, memory matters more than time.
const pooledBlocks = 64

// blockPools keep released blocks of up to 2 MiB for reuse. There is one for each
// size that blockSize returns.
var blockPools [37]sync.Pool

// blockSize rounds a size of at least minBlock up to one that has a pool: four between
// a power of two and the next.
func blockSize(n int) int {
	step := 1 << (bits.Len(uint(n-1)) - 3)
	return (n + step - 1) &^ (step - 1)
}

// blockPool returns the pool for blocks of a size, nil if there is none.
func blockPool(size int) *sync.Pool {
	if size < minBlock || size != blockSize(size) {
		return nil
	}
	power := bits.Len(uint(size - 1))
	i := 4*(power-bits.Len(minBlock-1)) + (size-1)>>(power-3)&3 - 3
	if i >= len(blockPools) {
		return nil
	}
	return &blockPools[i]
}

// ReleaseFrame gives a frame of a [Result] back for reuse. The caller must not
// use the frame or its records any more. A frame that is not released is left
// to the garbage collector.
func ReleaseFrame(frame *[]byte) {
	if pool := blockPool(cap(*frame)); pool != nil {
		*frame = (*frame)[:0]
		pool.Put(frame)
	}
}

// frames stores the records of a result in wire form, each with tag and length
// before it. Many records share a block, and the server sends the blocks as
// they are.
type frames struct {
	blocks [][]byte
}

// add expands or copies a record, and returns the result.
func (f *frames) add(r codec.Stored) (Record, error) {
	if size := f.newBlockSize(r); size > 0 {
		f.blocks = append(f.blocks, newBlock(size))
	}
	last := len(f.blocks) - 1
	b := append(f.blocks[last], frameTag)
	b = binary.AppendUvarint(b, uint64(r.Size()))
	at := len(b)
	b, err := r.AppendTo(b)
	if err != nil {
		return nil, err
	}
	f.blocks[last] = b
	return Record(b[at:len(b):len(b)]), nil
}

// newBlockSize returns the size of the block that add has to allocate for r, or
// zero if r fits into the last one. The first block has about the size of its
// record, because most results have only one.
func (f *frames) newBlockSize(r codec.Stored) int {
	need := 1 + protowire.SizeBytes(r.Size())
	switch n := len(f.blocks); {
	case n == 0 && need < minBlock:
		return need
	case n == 0:
		return blockSize(need)
	case cap(f.blocks[n-1])-len(f.blocks[n-1]) >= need:
		return 0
	case n == 1:
		return max(need, minBlock)
	case n >= pooledBlocks: // records of the same size leave nothing unused
		return max(need, maxBlock-maxBlock%need)
	default:
		return max(need, min(2*cap(f.blocks[n-1]), maxBlock))
	}
}

func newBlock(size int) []byte {
	if pool := blockPool(size); pool != nil {
		if b, kept := pool.Get().(*[]byte); kept {
			return *b
		}
	}
	return make([]byte, 0, size)
}
