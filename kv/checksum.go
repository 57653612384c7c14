// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"hash/crc32"
	"math/bits"
)

// checksum is the CRC-32C of some bytes, with their number.
type checksum struct {
	crc    uint32
	length int64
}

// newHistoryChecksum returns the checksum with which etcd begins.
func newHistoryChecksum() checksum {
	var c checksum
	c.add([]byte("key")) // the name of etcd's bucket
	return c
}

func (c *checksum) add(p []byte) {
	c.crc = crc32.Update(c.crc, castagnoli, p)
	c.length += int64(len(p))
}

// followedBy returns the checksum of c's bytes and then next's. A CRC is the
// remainder of a polynomial, so appending n bytes multiplies it by x^8n.
func (c checksum) followedBy(next checksum) checksum {
	shifted := c.crc
	for n := uint64(next.length); n != 0; n &= n - 1 {
		shifted = multiply(shifted, byteShifts[bits.TrailingZeros64(n)])
	}
	return checksum{crc: shifted ^ next.crc, length: c.length + next.length}
}

// byteShifts has at i the factor that appends 2^i bytes.
var byteShifts = func() (factors [64]uint32) {
	factor := uint32(1) << (31 - 8) // x^8: the highest bit is x^0
	for i := range factors {
		factors[i], factor = factor, multiply(factor, factor)
	}
	return factors
}()

// multiply multiplies two polynomials modulo that of CRC-32C.
func multiply(a, b uint32) uint32 {
	product := uint32(0)
	for ; a != 0; a <<= 1 {
		if a>>31 != 0 {
			product ^= b
		}
		carry := b & 1
		b = b>>1 ^ carry*crc32.Castagnoli
	}
	return product
}
