// SPDX-License-Identifier: Apache-2.0

package memory

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
)

// Go keeps the memory that garbage has left: for two minutes until its next
// collection, and up to twice what is in use after that. A member that has become
// idle, after its start or after a burst of requests, gives it back to the operating
// system.

const (
	// idleMemoryInterval is how long allocations must stay within idleAllocation before
	// a member counts as idle.
	idleMemoryInterval = 10 * time.Second
	// idleAllocation is what an idle member allocates in this time at most: for
	// heartbeats, metrics and a few requests.
	idleAllocation = 2 << 20
	// minUnusedMemory, and a sixteenth of what is in use, must be unused: each
	// collection reads everything that is in use.
	minUnusedMemory = 4 << 20
)

// heapUse is how Go's heap uses its memory, in bytes.
type heapUse struct {
	allocated uint64 // since the start of the process
	live      uint64 // after the last collection
	resident  uint64 // with garbage and free memory
}

func readHeapUse() heapUse {
	samples := []metrics.Sample{
		{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/heap/free:bytes"},
	}
	metrics.Read(samples)
	value := func(i int) uint64 { return samples[i].Value.Uint64() }
	return heapUse{allocated: value(0), live: value(1), resident: value(2) + value(3)}
}

// wasted reports whether the member has been idle since before was measured, and
// holds much unused memory.
func (u heapUse) wasted(before heapUse) bool {
	return u.allocated-before.allocated <= idleAllocation && u.resident > u.live+max(minUnusedMemory, u.live/16)
}

// freeUnusedMemory collects twice: buffers in pools survive the first collection, and
// each one only halves a stack that is too large.
func freeUnusedMemory() {
	runtime.GC()
	debug.FreeOSMemory()
}

// ReturnUnused gives unused memory back while this process is idle.
func ReturnUnused(ctx context.Context) error {
	last := readHeapUse()
	for range backoff.Ticks(ctx, idleMemoryInterval) {
		use := readHeapUse()
		if use.wasted(last) {
			freeUnusedMemory()
		}
		last = use
	}
	return nil
}
