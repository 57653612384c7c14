// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"math"
	"runtime/metrics"
	"sync/atomic"
	"time"
)

// A proposal weighs one, plus one for each KiB of its command. A window that has shrunk
// admits fewer proposals but as many bytes, so it raises the weight of small ones.
const (
	bytesPerWeight = 1 << 10
	// maxWindow fills raft's pipeline of three entries of 1 MiB, and the next entry.
	maxWindow = 4096
	// maxWeight lets four of the largest proposals into that pipeline.
	maxWeight = maxWindow / 4
	// minWindow still lets proposals share an fsync.
	minWindow = 8
	// minRate is the number of proposals per second and core below which they cannot be
	// what fills the run queues.
	minRate = 1000
)

const (
	sampleInterval = 5 * time.Millisecond
	samplesPerStep = 8
	// sharedTime is how long a member counts as shared after requests of two users.
	sharedTime = 2 * time.Second
)

// Window limits the proposals in flight, so that the backlog of an overloaded member
// waits in a fair queue and not in raft's or Go's, which serve in the order of arrival.
//
// On saturated CPUs a request mostly waits in Go's run queues, behind the goroutines of
// the other requests in flight. A smaller window shortens those queues, but also raft's
// batches, which costs throughput. So the window shrinks only while all of this holds,
// and grows otherwise:
//
//   - more than one user sends requests;
//   - goroutines wait for a CPU at least three quarters of the time;
//   - proposals pass at more than minRate.
//
// A slow disk or network leaves the CPUs idle, and so does not shrink it. The methods may
// be called concurrently.
type Window struct {
	inFlight  *Semaphore
	size      atomic.Int64 // in proposals
	cores     int
	saturated func() bool // whether goroutines wait for a CPU right now

	lastUser   atomic.Pointer[string]
	lastSwitch atomic.Pointer[time.Time] // when lastUser changed
	passed     atomic.Int64              // proposals that have left since the last step
	crowded    chan struct{}             // has a token when the window may have to shrink
}

// NewWindow returns the window of a member with that many cores.
func NewWindow(cores int) *Window {
	runnable := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	w := &Window{
		inFlight: NewSemaphore(maxWindow, math.MaxInt), // the memory for requests bounds the waiters
		cores:    cores,
		crowded:  make(chan struct{}, 1),
		saturated: func() bool {
			metrics.Read(runnable)
			return runnable[0].Value.Uint64() > 0
		},
	}
	w.size.Store(maxWindow)
	w.lastSwitch.Store(new(time.Time))
	return w
}

// Observe notes that a user has sent a request of any kind.
func (w *Window) Observe(user string) {
	last := w.lastUser.Load()
	if last != nil && *last == user {
		return
	}
	w.lastUser.Store(new(user))
	if last != nil {
		w.lastSwitch.Store(new(time.Now()))
	}
	if w.inFlight.Free() < maxWindow-minWindow {
		select {
		case w.crowded <- struct{}{}:
		default:
		}
	}
}

// Enter waits until a command of that size may be proposed. It fails with the cause
// of ctx. Otherwise the caller passes weight to Leave when it has the result.
func (w *Window) Enter(ctx context.Context, from FairClient, bytes int) (weight int64, err error) {
	weight = min(max(1+int64(bytes)/bytesPerWeight, maxWindow/w.size.Load()), maxWeight)
	return weight, w.inFlight.Acquire(ctx, from, weight)
}

// Leave makes room for the next proposals.
func (w *Window) Leave(weight int64) {
	w.passed.Add(1)
	w.inFlight.Release(weight)
}

// Run adapts the size of the window until ctx is canceled. It sets no timer while the
// member has one user or few proposals.
func (w *Window) Run(ctx context.Context) {
	for {
		select {
		case <-w.crowded:
			w.adapt(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// adapt returns when the window has its full size again.
func (w *Window) adapt(ctx context.Context) {
	defer w.size.Store(maxWindow)
	for size := int64(maxWindow); ; {
		if w.overloaded(ctx) {
			size = max(size*2/3, minWindow)
		} else {
			size += size / 4
		}
		if size >= maxWindow || time.Since(*w.lastSwitch.Load()) > sharedTime {
			return
		}
		w.size.Store(size)
	}
}

// overloaded watches the member for one step, and reports whether proposals saturate its
// CPUs. It samples by the clock, because right after a batch goroutines always wait.
func (w *Window) overloaded(ctx context.Context) bool {
	start, saturated := time.Now(), 0
	w.passed.Store(0)
	for range samplesPerStep {
		select {
		case <-time.After(sampleInterval):
		case <-ctx.Done():
			return false
		}
		if w.saturated() {
			saturated++
		}
	}
	rate := float64(w.passed.Load()) / time.Since(start).Seconds()
	return saturated >= samplesPerStep*3/4 && rate > float64(minRate*w.cores)
}
