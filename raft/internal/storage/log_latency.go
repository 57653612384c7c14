// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"sync/atomic"
	"time"
)

// latencyWindow is roughly the number of writes over which the mean is taken.
const latencyWindow = 16

// writeLatency is the mean time of a log write. The zero value is ready for
// use.
type writeLatency struct {
	mean  atomic.Int64 // nanoseconds
	count atomic.Int64
}

// observe is called by one goroutine at a time, the one that writes.
func (l *writeLatency) observe(took time.Duration) {
	n := min(l.count.Add(1), latencyWindow)
	mean := l.mean.Load()
	l.mean.Store(mean + (int64(took)-mean)/n)
}

// recentMean returns zero until latencyWindow writes were observed.
func (l *writeLatency) recentMean() time.Duration {
	if l.count.Load() < latencyWindow {
		return 0
	}
	return time.Duration(l.mean.Load())
}

// MeanWriteLatency returns the mean duration of recent writes, or 0 if there were too few.
func (r *Log) MeanWriteLatency() time.Duration { return r.latency.recentMean() }

// WriteAge returns how long the current write has taken; 0 if there is none.
func (r *Log) WriteAge() time.Duration {
	start := r.writeStart.Load()
	if start == 0 {
		return 0
	}
	return time.Since(time.Unix(0, start))
}

// AwaitWrite returns a channel that is closed when the next write begins.
func (r *Log) AwaitWrite() <-chan struct{} {
	for {
		if next := r.nextWrite.Load(); next != nil {
			return *next
		}
		next := make(chan struct{})
		r.nextWrite.CompareAndSwap(nil, &next)
	}
}

func (r *Log) announceWrite() {
	if r.nextWrite.Load() == nil { // nobody waits, as with most writes
		return
	}
	if next := r.nextWrite.Swap(nil); next != nil {
		close(*next)
	}
}
