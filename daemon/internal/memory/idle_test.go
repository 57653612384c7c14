// SPDX-License-Identifier: Apache-2.0

package memory

import (
	"sync"
	"testing"
)

func TestHeapUse_WastedByIdleMembersOnly(t *testing.T) {
	const mb = 1 << 20
	for name, c := range map[string]struct {
		use  heapUse
		want bool
	}{
		"garbage after a start":     {heapUse{allocated: 101 * mb, live: 6 * mb, resident: 16 * mb}, true},
		"under load":                {heapUse{allocated: 200 * mb, live: 6 * mb, resident: 16 * mb}, false},
		"little garbage":            {heapUse{allocated: 101 * mb, live: 6 * mb, resident: 9 * mb}, false},
		"little garbage for a heap": {heapUse{allocated: 101 * mb, live: 400 * mb, resident: 420 * mb}, false},
		"much garbage for a heap":   {heapUse{allocated: 101 * mb, live: 400 * mb, resident: 440 * mb}, true},
	} {
		if got := c.use.wasted(heapUse{allocated: 100 * mb}); got != c.want {
			t.Errorf("%s: wasted is %t", name, got)
		}
	}
}

func TestHeapUse_IsRead(t *testing.T) {
	before := readHeapUse()
	kept := make([]byte, 32<<20)
	after := readHeapUse()
	if after.allocated-before.allocated < uint64(len(kept)) || after.resident < uint64(len(kept)) || before.live == 0 && after.live > after.resident {
		t.Errorf("after %d more bytes: %+v, before: %+v", len(kept), after, before)
	}
}

func TestFreeUnusedMemory_EmptiesPools(t *testing.T) {
	var pool sync.Pool
	for range 100 { // the race detector drops some
		pool.Put(new([1 << 10]byte))
	}
	freeUnusedMemory()
	if pool.Get() != nil {
		t.Error("a pool has kept a buffer")
	}
}
