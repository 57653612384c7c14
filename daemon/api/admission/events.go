// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"math"
	"slices"
	"strconv"

	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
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

// ClaimRevision is Claim for the events of one revision, whose size is still growing. size is
// what they are known to take, and encoded how much of that is no padding. It returns the size that
// the claim covers, which may be more. It fails with ErrTooLarge if waiting would not help, or if
// the call's metadata says that an agent has no memory for the revision.
func (a *Controller) ClaimRevision(ctx context.Context, from *Caller, size, encoded int, earlier *budget.Claim) (_ *budget.Claim, covered int, granted bool, _ error) {
	if encoded > a.smallestRevisionLimit() && exceedsAgentsLimit(ctx, encoded) {
		return earlier, 0, false, a.Refusal(ErrTooLarge)
	}
	copies := from.usage.copies
	if most := a.mostOrdinaryEvents(copies); encoded <= most {
		covered = max(min(2*size, most, size+maxClaimStep), size)
		c, granted := a.Claim(from, covered, earlier)
		return c, covered, granted, nil
	}
	most := int(a.memory.LargestOversize() / copies)
	if size > most || earlier.Refused() {
		return earlier, 0, false, a.Refusal(ErrTooLarge)
	}
	c, granted := from.usage.memory.Claim(budget.Oversize, budget.Large, int64(size)*copies, earlier)
	return c, size, granted, nil
}

// maxClaimStep is the most that the claim for a revision grows between two checks of the agent's
// size limit.
const maxClaimStep = 8 << 20

func exceedsAgentsLimit(ctx context.Context, size int) bool {
	return slices.ContainsFunc(metadata.ValueFromIncomingContext(ctx, budget.RevisionLimitKey), func(text string) bool {
		limit, err := strconv.Atoi(text)
		return err == nil && size > limit
	})
}

// Trim shrinks a granted claim to the final size of its response.
func (a *Controller) Trim(from *Caller, size int, c *budget.Claim) (_ *budget.Claim, granted bool) {
	if c.Pool() == budget.Oversize {
		return from.usage.memory.Claim(budget.Oversize, budget.Large, int64(size)*from.usage.copies, c)
	}
	return a.Claim(from, size, c)
}

// A revision of up to ordinaryRevisionBytes, or ordinaryRevisionRequests times the largest request,
// is sent even if no memory is idle and no claim covers it in full. Such a claim takes half of the
// pool of events, so only one is granted at a time.
const (
	ordinaryRevisionBytes    = 8 << 20
	ordinaryRevisionRequests = 4
)

// mostOrdinaryEvents returns the size of the largest response in the pool of events.
func (a *Controller) mostOrdinaryEvents(copies int64) int {
	return max(int(a.eventBytes(math.MaxInt64)/copies), a.smallestRevisionLimit())
}

// smallestRevisionLimit returns the size of the revisions that are sent in any case.
func (a *Controller) smallestRevisionLimit() int {
	return max(ordinaryRevisionBytes, ordinaryRevisionRequests*min(int(a.maxMessageBytes.Load()), a.LargestRequest()))
}

// eventBytes counts at most half of the pool, so that any event fits.
func (a *Controller) eventBytes(bytes int64) int64 {
	return max(min(bytes, a.limits.Load().Pools.Most[budget.Events]/2), 1)
}

// Attach makes a response, which may have fragments, release the claim when gRPC has sent or
// dropped its last buffer. Then the returned channel is closed.
func Attach(c *budget.Claim, fragments ...wire.Buffers) (sent <-chan struct{}) {
	if c.Pool() == budget.Oversize { // other streams of the connection must not pass for its progress
		for _, response := range fragments {
			for i := range response {
				afterSending(&response[i], c.Progress)
			}
		}
	}
	response, done := fragments[len(fragments)-1], make(chan struct{})
	afterSending(&response[len(response)-1], func() {
		c.Release()
		close(done)
	})
	return done
}

// afterSending replaces a buffer by one that calls sent when gRPC has sent or dropped it.
func afterSending(b *mem.Buffer, sent func()) {
	whole := *b
	data := whole.ReadOnlyData()
	pool := newResponsePool(func() {
		whole.Free()
		sent()
	})
	for mem.IsBelowBufferPoolingThreshold(cap(data)) { // gRPC would not return a tiny one
		data = slices.Grow(data, cap(data)+1)
	}
	*b = mem.NewBuffer(&data, pool)
}
