// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"errors"
	"runtime"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/reason"
)

const (
	unmeteredBytes, unmeteredSteps = 512 << 10, 16
	smallBytes, smallSteps         = 4 << 20, 128

	// maxStreamBytes is the reservation of a RangeStream: the chunk being sent,
	// the next one, and the one being read, each with one record over its
	// limit.
	maxStreamBytes = 8 << 20
	// largeReadTimeout is how long a large read waits for a slot and for
	// memory.
	largeReadTimeout = budget.StallTimeout
	// slotTurn is how long a read that holds at most yieldBytes, such as a count or a
	// compare, keeps its slot while others wait.
	slotTurn, yieldBytes = time.Second, 2 << 20
)

// The errors of refused reads say what to do instead.
var (
	ErrTooLarge = reason.Error(codes.ResourceExhausted, reason.ReadTooLarge,
		"cleat: the response needs more memory than this member allows for one: "+
			"ask for less with a limit, page by page, or with RangeStream, or raise memory-bytes")
	errReadTimeout = reason.Error(codes.ResourceExhausted, reason.ReadTooLarge,
		"cleat: too many large reads are in flight: "+
			"try again later, or ask for less with a limit, page by page, or with RangeStream")
)

var errMustWait = errors.New("api: the read must wait for a slot or for memory")

// Refusal counts a read that was refused for lack of memory or slots, and
// returns its error for the client.
func (a *Controller) Refusal(err error) error {
	switch {
	case errors.Is(err, ErrTooLarge):
		return a.shed.refuse(shedLarge, err)
	case errors.Is(err, errReadTimeout):
		return a.shed.refuse(shedTimeout, err)
	case errors.Is(err, budget.ErrNoIdleMemory):
		return a.shed.refuse(shedLarge, ErrTooLarge)
	case errors.Is(err, ErrQueueFull):
		return a.shed.refuse(shedQueue, errReadTimeout)
	}
	return err
}

// ReadResponse calls do, which reads keys, calls step as kv.ReadOptions defines it, and
// returns a response and its size. do is called again if the read has had to wait. It must not
// keep the response, which nothing counts meanwhile. The caller must call Adjust of the
// reservation, which may be nil, with the final response.
func ReadResponse[T any](
	ctx context.Context, a *Controller, from *Caller, do func(step func(int) error) (T, int, error),
) (none T, _ *Reservation, _ error) {
	r := &read{admission: a, from: from, request: ctx, ctx: ctx}
	defer r.end()
	for {
		r.bytes, r.steps = 0, 0
		response, size, err := do(r.step)
		if err == nil && size > wire.MaxCopiedBytes {
			r.bytes = size
			err = r.reserve()
		}
		if err == nil {
			return response, r.handOver(), nil
		}
		if errors.Is(err, errMustWait) {
			err = r.wait()
		}
		if err != nil {
			return none, nil, a.Refusal(err)
		}
	}
}

// Read is ReadResponse for a read that returns only a size.
func (a *Controller) Read(
	ctx context.Context, from *Caller, do func(step func(int) error) (int, error),
) (*Reservation, error) {
	_, reserved, err := ReadResponse(ctx, a, from, func(step func(int) error) (_ struct{}, size int, err error) {
		size, err = do(step)
		return struct{}{}, size, err
	})
	return reserved, err
}

// ReserveSmall reserves the memory of a response that was read without admission. It
// returns nil if there is no room.
func (a *Controller) ReserveSmall(from *Caller, bytes int) *Reservation {
	n := int64(bytes) * from.usage.copies
	if !from.usage.memory.Take(budget.Responses, smallRank(n), n) {
		return nil
	}
	return &Reservation{usage: from.usage, pool: budget.Responses, reserved: n}
}

// smallRank lets the reads that need no slot pass those that do.
func smallRank(bytes int64) budget.Rank { return min(budget.RankOf(bytes), budget.Medium) }

// read is the state of one call of ReadResponse.
type read struct {
	admission *Controller
	from      *Caller
	request   context.Context
	ctx       context.Context    // request, with a timeout once it has waited
	stopWait  context.CancelFunc // nil: it has not waited yet

	bytes, steps int   // what the current attempt has read
	slot         *slot // nil: the read is small
	oversize     bool  // reserved is charged to the pool budget.Oversize, not to the pool of responses
	reserved     int64
	missing      int64 // the reservation that the last attempt did not get
}

// handOver moves the memory and the slot to a reservation. It returns nil without memory.
func (r *read) handOver() *Reservation {
	if r.reserved == 0 {
		return nil
	}
	reservation := &Reservation{usage: r.from.usage, pool: r.pool(), reserved: r.reserved, slot: r.slot}
	if r.slot != nil {
		r.slot.releaseAfterSending()
	}
	r.reserved, r.slot = 0, nil
	return reservation
}

// step is called before the read goes on. It reserves memory for what was read.
func (r *read) step(bytes int) error {
	a := r.admission
	r.bytes += bytes
	r.steps++
	switch {
	case r.slot != nil:
		runtime.Gosched() // lets waiting requests run
		if err := context.Cause(r.request); err != nil {
			return err
		}
		if r.bytes <= yieldBytes && a.slots.Waiting() > 0 && time.Since(r.slot.started) >= a.limits.Load().slotTurn {
			if err := r.requeue(); err != nil {
				return err
			}
		}
	case r.bytes <= unmeteredBytes && r.steps <= unmeteredSteps:
		return nil
	case r.bytes > smallBytes || r.steps > smallSteps || a.slots.Waiting() > 0: // a small read would start again
		r.slot = a.trySlot(r.from)
		if r.slot == nil {
			return errMustWait
		}
	}
	return r.reserve()
}

// reserve extends the reservation to what the attempt has read.
func (r *read) reserve() error {
	n, rank := int64(r.bytes)*r.from.usage.copies, budget.Large
	if r.slot == nil {
		rank = smallRank(n)
	}
	if n <= r.reserved || r.grow(rank, n) {
		return nil
	}
	if n > r.admission.largest(r.admission.responsePool(n)) {
		return ErrTooLarge
	}
	r.missing = n
	return errMustWait
}

// grow raises the reservation to n bytes if they fit now. It moves a read that has outgrown the
// pool of responses to the oversize pool.
func (r *read) grow(rank budget.Rank, n int64) (fits bool) {
	memory := r.from.usage.memory
	switch {
	case r.oversize:
		fits = memory.Extend(n - r.reserved)
	case r.admission.responsePool(n) == budget.Responses:
		fits = memory.Take(budget.Responses, rank, n-r.reserved)
	default:
		r.from.usage.release(budget.Responses, r.reserved) // first, so that this memory is idle
		fits = memory.Take(budget.Oversize, rank, n)
		r.reserved, r.oversize = 0, fits
	}
	if fits {
		r.reserved = n
	}
	return fits
}

func (r *read) pool() budget.Pool {
	if r.oversize {
		return budget.Oversize
	}
	return budget.Responses
}

// wait gives up the slot and the memory, because others may wait for them. It then waits
// for memory and for a slot. It asks for twice what was missing, so that a read is not repeated
// often, but goes only halfway to the largest reservation, which needs an empty pool.
func (r *read) wait() error {
	r.release()
	pool, n := r.admission.responsePool(r.missing), r.missing
	if pool == budget.Responses { // nobody competes with the holder of the oversize pool
		n = min(2*n, (n+r.admission.most(budget.Large))/2)
	}
	if n > 0 {
		if err := r.from.usage.memory.Await(r.waitContext(), pool, budget.Large, n); err != nil {
			return err
		}
		r.reserved, r.oversize = n, pool == budget.Oversize
	}
	return r.requeue()
}

// requeue waits for a slot behind the reads that wait.
func (r *read) requeue() (err error) {
	r.slot.release()
	r.slot, err = r.admission.awaitSlot(r.waitContext(), r.from)
	return err
}

// waitContext is the request's context, limited to the time that a read may
// wait.
func (r *read) waitContext() context.Context {
	if r.stopWait == nil {
		r.ctx, r.stopWait = r.admission.withTimeout(r.ctx)
	}
	return r.ctx
}

func (a *Controller) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, a.limits.Load().ReadTimeout, errReadTimeout)
}

func (r *read) release() {
	r.slot.release()
	if r.reserved > 0 {
		r.from.usage.release(r.pool(), r.reserved)
	}
	r.slot, r.reserved, r.oversize = nil, 0, false
}

func (r *read) end() {
	r.release()
	if r.stopWait != nil {
		r.stopWait()
	}
}

// ChunkedRead is the admission of one RangeStream. It reserves streamBytes for all its
// chunks. Once it is large, it also takes a slot for each chunk.
type ChunkedRead struct {
	read
	rank budget.Rank
}

// ReadChunks waits for the memory of a stream's read. A stream cannot start again, so it
// would hold its first chunks if it waited later. The caller closes the result, and passes
// the error of the read through [Controller.Refusal].
func (a *Controller) ReadChunks(ctx context.Context, from *Caller) (*ChunkedRead, error) {
	r := &ChunkedRead{read{admission: a, from: from, request: ctx}, budget.Large}
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	return r, a.Refusal(r.awaitMemory(ctx))
}

// TryReadChunks is ReadChunks if that would not wait, and otherwise returns nil.
func (a *Controller) TryReadChunks(ctx context.Context, from *Caller) *ChunkedRead {
	n := a.streamBytes(budget.Large)
	if !from.usage.memory.Take(budget.Responses, budget.Large, n) {
		return nil
	}
	return &ChunkedRead{read{admission: a, from: from, request: ctx, reserved: n}, budget.Large}
}

// streamBytes is less than maxStreamBytes if that would need an almost empty pool.
func (a *Controller) streamBytes(r budget.Rank) int64 { return min(maxStreamBytes, a.most(r)/4*3) }

func (r *ChunkedRead) awaitMemory(ctx context.Context) error {
	if r.reserved > 0 {
		return nil
	}
	n := r.admission.streamBytes(r.rank)
	if err := r.from.usage.memory.Await(ctx, budget.Responses, r.rank, n); err != nil {
		return err
	}
	r.reserved = n
	return nil
}

// Step is called while a chunk is read.
func (r *ChunkedRead) Step(int) error {
	r.steps++
	if r.slot != nil {
		runtime.Gosched() // lets waiting requests run
	}
	return context.Cause(r.request)
}

// BeforeNext is called with the size of the chunk that was read, before the
// next one is read.
func (r *ChunkedRead) BeforeNext(bytes int) (err error) {
	r.bytes += bytes
	if r.bytes <= unmeteredBytes && r.steps <= unmeteredSteps {
		return nil
	}
	r.slot.release()
	ctx, cancel := r.admission.withTimeout(r.request)
	defer cancel()
	r.from.usage.memory.Progress(budget.Responses)
	if err := r.awaitMemory(ctx); err != nil {
		return err
	}
	r.slot, err = r.admission.awaitSlot(ctx, r.from)
	return err
}

// Sending is called when a chunk was read and the one before it will be sent.
func (r *ChunkedRead) Sending() {
	if r.slot != nil {
		r.slot.releaseAfterSending()
	}
}

// Close releases the slot and the memory.
func (r *ChunkedRead) Close() { r.release() }
