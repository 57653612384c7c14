// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"math"
	"slices"

	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/internal/budget"
)

// Claim is the memory of one response of a watch or an observer that is above
// wire.MaxCopiedBytes. gRPC keeps a response until the client reads it or cancels, even if
// the server closes the stream, so a stream claims the memory before it encodes one. While
// it waits for its claim, its events stay in the hub or the history.
type Claim budget.Claim

// Claim reserves the memory of a response of that size, or queues for it. It
// replaces an earlier claim, which may be nil. The caller releases the result.
func (a *Controller) Claim(from *Caller, size int, earlier *Claim) (_ *Claim, granted bool) {
	bytes := int64(wire.Capacity(size)) * from.usage.copies
	c, granted := from.usage.memory.Claim(budget.Events, budget.RankOf(int64(size)), a.eventBytes(bytes), (*budget.Claim)(earlier))
	return (*Claim)(c), granted
}

// MostClaimed returns the size of the largest response that a claim covers in full.
func (a *Controller) MostClaimed(from *Caller) int {
	return int(a.eventBytes(math.MaxInt64) / from.usage.copies)
}

// eventBytes counts at most half of the pool, so that any event fits.
func (a *Controller) eventBytes(bytes int64) int64 {
	return max(min(bytes, a.limits.Load().Pools[budget.Events]/2), 1)
}

// Granted returns a channel that is closed when the memory is reserved.
func (c *Claim) Granted() <-chan struct{} { return (*budget.Claim)(c).Granted() }

// Release returns the memory, or leaves the queue. It may be called more than once,
// and on nil.
func (c *Claim) Release() { (*budget.Claim)(c).Release() }

// Attach makes a response release the claim when gRPC has sent or dropped it. Then
// the returned channel is closed.
func (c *Claim) Attach(response wire.Buffers) (sent <-chan struct{}) {
	whole, done := response[0], make(chan struct{})
	data := whole.ReadOnlyData()
	pool := newResponsePool(func() {
		whole.Free()
		c.Release()
		close(done)
	})
	for mem.IsBelowBufferPoolingThreshold(cap(data)) { // gRPC would not return a tiny last fragment
		data = slices.Grow(data, cap(data)+1)
	}
	response[0] = mem.NewBuffer(&data, pool)
	return done
}
