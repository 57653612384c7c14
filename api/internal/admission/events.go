// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"math"
	"slices"

	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/internal/budget"
)

// Claim reserves the memory of a response of that size, or queues for it. It replaces an
// earlier claim, which may be nil. The caller releases the result.
//
// Each response of a watch or an observer above wire.MaxCopiedBytes has a claim. gRPC keeps
// a response until the client reads it or cancels, even if the server closes the stream, so a
// stream claims the memory before it encodes one. While it waits for its claim, its events
// stay in the hub or the history.
func (a *Controller) Claim(from *Caller, size int, earlier *budget.Claim) (_ *budget.Claim, granted bool) {
	bytes := int64(wire.Capacity(size)) * from.usage.copies
	return from.usage.memory.Claim(budget.Events, budget.RankOf(int64(size)), a.eventBytes(bytes), earlier)
}

// MostClaimed returns the size of the largest response that a claim covers in full.
func (a *Controller) MostClaimed(from *Caller) int {
	return int(a.eventBytes(math.MaxInt64) / from.usage.copies)
}

// eventBytes counts at most half of the pool, so that any event fits.
func (a *Controller) eventBytes(bytes int64) int64 {
	return max(min(bytes, a.limits.Load().Pools[budget.Events]/2), 1)
}

// Attach makes a response release the claim when gRPC has sent or dropped its last buffer.
// Then the returned channel is closed.
func Attach(c *budget.Claim, response wire.Buffers) (sent <-chan struct{}) {
	last := &response[len(response)-1]
	whole, done := *last, make(chan struct{})
	data := whole.ReadOnlyData()
	pool := newResponsePool(func() {
		whole.Free()
		c.Release()
		close(done)
	})
	for mem.IsBelowBufferPoolingThreshold(cap(data)) { // gRPC would not return a tiny last fragment
		data = slices.Grow(data, cap(data)+1)
	}
	*last = mem.NewBuffer(&data, pool)
	return done
}
