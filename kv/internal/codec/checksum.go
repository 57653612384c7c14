// SPDX-License-Identifier: Apache-2.0

package codec

import (
	"hash/crc32"
	"math/bits"
)

// Checksum is the CRC-32C and the length of a byte string.
type Checksum struct {
	CRC    uint32
	Length int64
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Add appends p to the bytes that c covers.
func (c *Checksum) Add(p []byte) {
	c.CRC = crc32.Update(c.CRC, castagnoli, p)
	c.Length += int64(len(p))
}

// FollowedBy returns the checksum of c's bytes and then next's. A CRC is the
// remainder of a polynomial, so appending n bytes multiplies it by x^8n.
func (c Checksum) FollowedBy(next Checksum) Checksum {
	few := next.Length % int64(len(zeros))
	shifted := ^crc32.Update(^c.CRC, castagnoli, zeros[:few]) // Update inverts before and after
	for n := uint64(next.Length - few); n != 0; n &= n - 1 {
		shifted = multiply(shifted, byteShifts[bits.TrailingZeros64(n)])
	}
	return Checksum{CRC: shifted ^ next.CRC, Length: c.Length + next.Length}
}

// zeros lets the CPU's CRC instruction extend a checksum by a few zero bytes, which is faster than
// multiply.
var zeros [2048]byte

// byteShifts[i] is the factor that extends a CRC by 2^i bytes.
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
