// SPDX-License-Identifier: Apache-2.0

package process

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
)

const (
	tuneInterval = time.Second

	// The heap may grow between two collections by at least minHeadroom bytes, and by at least
	// minPercent of what is live.
	minHeadroom = 32 << 20
	minPercent  = 25
	// collectionsPerInterval is the rate above which the heap grows further instead.
	collectionsPerInterval = 2

	// A burst allocates at least burstBytes. It is over after quietIntervals intervals that
	// each allocate less than quietBytes.
	burstBytes     = 64 << 20
	quietBytes     = 1 << 20
	quietIntervals = 10
)

// TuneCollector sets the garbage collector's percentage unless the environment has GOGC, and
// returns unused memory to the operating system after a burst. It runs until ctx is done.
func TuneCollector(ctx context.Context) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/total:bytes"}, {Name: "/gc/heap/allocs:bytes"}}
	var load burst
	percent := 0
	for range backoff.Ticks(ctx, tuneInterval) {
		metrics.Read(samples)
		live, scanned, allocated := samples[0].Value.Uint64(), samples[1].Value.Uint64(), samples[2].Value.Uint64()
		if next := gcPercent(live, scanned, allocated-load.last); next != percent && os.Getenv("GOGC") == "" {
			percent = next
			debug.SetGCPercent(percent)
		}
		if load.isOver(allocated) {
			runtime.GC() // a sync.Pool keeps its buffers through one collection
			debug.FreeOSMemory()
		}
	}
}

// gcPercent lets only the part of the heap double that a collection has to scan. Most of a
// member's heap is caches and memtables. They have no pointers and cost a collection next to
// nothing, so Go's default would double them for no gain. Each collection also has a fixed
// cost, so the heap gets more room if the last interval has allocated much.
func gcPercent(live, scanned, allocated uint64) int {
	percent := 100 * max(scanned, minHeadroom, allocated/collectionsPerInterval) / max(live, 1)
	return int(min(max(percent, minPercent), 100)) / 5 * 5 // each change stops the world
}

// burst detects the end of a burst of allocations. Go itself would keep the garbage of one
// for minutes, until its periodic collections.
type burst struct {
	start, last uint64 // the bytes allocated when the previous burst was over, and at the last call
	quiet       int    // intervals in a row
}

// isOver is called after each interval with all bytes allocated so far. It returns true once
// for each burst.
func (b *burst) isOver(allocated uint64) bool {
	b.quiet++
	if allocated-b.last >= quietBytes {
		b.quiet = 0
	}
	b.last = allocated
	if b.quiet < quietIntervals || allocated-b.start < burstBytes {
		return false
	}
	b.start = allocated
	return true
}
