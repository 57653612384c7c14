// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"fmt"
	"sync"
	"testing"
)

// Each size has a pool of its own, and no block is a quarter larger than its record.
func TestBlockSize_HasItsOwnPool(t *testing.T) {
	sizes := make(map[*sync.Pool]int)
	for n := minBlock; n <= 2<<20; n++ {
		size := blockSize(n)
		if size < n || size > n+n/4 {
			t.Fatalf("a block of %d bytes for %d", size, n)
		}
		pool := blockPool(size)
		if pool == nil {
			t.Fatalf("no pool for %d bytes", size)
		}
		if other, known := sizes[pool]; known && other != size {
			t.Fatalf("%d and %d bytes share a pool", other, size)
		}
		sizes[pool] = size
		if n != size && blockPool(n) != nil {
			t.Fatalf("a pool for %d bytes", n)
		}
	}
	if blockPool(blockSize(2<<20+1)) != nil || blockPool(minBlock/2) != nil {
		t.Error("a pool for a size that is not kept")
	}
}

// Readers that release the frames of large records do not see each other's.
func TestRange_LargeRecordsUseReleasedMemory(t *testing.T) {
	s := newStore(t)
	value := func(i int) []byte { return bytes.Repeat([]byte{byte('a' + i)}, 60<<10+i) }
	const keys = 8
	for i := range keys {
		put(t, s, uint64(i+1), fmt.Sprint(i), string(value(i)))
	}
	var readers sync.WaitGroup
	for i := range keys {
		readers.Go(func() {
			for range 200 {
				r, err := s.Range(Range{Key: fmt.Append(nil, i)}, ReadOptions{FramesOnly: true})
				if err != nil || r.Count != 1 || len(r.Frames) != 1 || !bytes.Equal(r.Records[0].Value(), value(i)) {
					t.Errorf("key %d: %d frames, %v", i, len(r.Frames), err)
					return
				}
				ReleaseFrame(&r.Frames[0])
			}
		})
	}
	readers.Wait()
}
