// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"math/bits"
	"sync"
)

// bufferPool has buffers of every power of two up to 4 MiB, and small ones. gRPC's own
// pool clears each buffer before it is used, and has only buffers of 1 MiB for requests
// above 32 KiB: that took longer than to decode a value of 64 KiB.
type bufferPool [23]sync.Pool

var buffers bufferPool

const (
	// smallBuffer is the capacity of the smallest buffers. gRPC leaves those of up to
	// 1 KiB to the garbage collector.
	smallBuffer = 1152
	// minPooled is the smallest size that gets a buffer from the pool: a client that
	// does not read may have a thousand responses of that size waiting.
	minPooled = smallBuffer / 4
)

// classOf returns which buffers are for a size, and their capacity.
func classOf(size int) (class, capacity int) {
	if size <= smallBuffer {
		return 0, smallBuffer
	}
	class = bits.Len(uint(size - 1))
	return class, 1 << class
}

// Capacity returns how much memory [Pooled] takes at most for a size.
func Capacity(size int) int {
	_, capacity := classOf(size)
	return capacity
}

func (p *bufferPool) Get(size int) *[]byte {
	class, capacity := classOf(size)
	if size < minPooled || class >= len(p) {
		b := make([]byte, size)
		return &b
	}
	b, pooled := p[class].Get().(*[]byte)
	if !pooled {
		made := make([]byte, capacity)
		b = &made
	}
	*b = (*b)[:size]
	return b
}

// Put takes a buffer back. Others than those of Get are left to the garbage
// collector.
func (p *bufferPool) Put(b *[]byte) {
	if class, capacity := classOf(cap(*b)); class < len(p) && cap(*b) == capacity {
		p[class].Put(b)
	}
}
