// SPDX-License-Identifier: Apache-2.0

package wire

import "testing"

func TestBufferPool_ReturnsTheSizeThatWasAskedFor(t *testing.T) {
	var p bufferPool
	for _, size := range []int{0, 1, 2, 3, 287, 288, 1024, 1152, 1153, 64<<10 + 40, 4 << 20, 4<<20 + 1} {
		for range 3 {
			b := p.Get(size)
			if len(*b) != size || size <= 4<<20 && cap(*b) > 4*size {
				t.Errorf("size %d: a buffer of length %d and capacity %d", size, len(*b), cap(*b))
			}
			p.Put(b)
		}
	}
	foreign := make([]byte, 0, 1100)
	p.Put(&foreign)
	if b := p.Get(300); cap(*b) != smallBuffer {
		t.Errorf("a buffer of capacity %d was kept", cap(*b))
	}
}
