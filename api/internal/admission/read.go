// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"errors"
	"runtime"
	"time"

	"github.com/cleatd/cleat/api/internal/wire"
)

// Read calls do, which reads keys, calls step as kv.ReadOptions defines it, and
// returns the response's size. do is called twice if the read turns out to be
// large. The caller must call Adjust of the reservation, which may be nil, with
// the final response.
func (a *Controller) Read(ctx context.Context, from *Caller, do func(step func(int) error) (int, error)) (*Reservation, error) {
	r := &readAdmission{admission: a, request: ctx, ctx: ctx, usage: from.usage}
	defer r.end()
	size, err := do(r.step)
	if errors.Is(err, errNeedsSlot) || err == nil && r.slot == nil && !r.reserveResponse(size) {
		if err = r.waitForSlot(); err == nil {
			r.bytes, r.steps = 0, 0
			_, err = do(r.step)
		}
	}
	if err != nil {
		r.cancel()
		return nil, a.Refusal(err)
	}
	if r.slot != nil && r.reservation != nil {
		r.reservation.slot = r.slot
		r.slot.releaseAfterSending()
		r.slot = nil
	}
	return r.reservation, nil
}

// ReserveSmall reserves the memory of a response that was read without admission. It
// returns nil if the small quota has too little left.
func (a *Controller) ReserveSmall(from *Caller, bytes int) *Reservation {
	return from.usage.reserveSmall(bytes)
}

type readAdmission struct {
	admission *Controller
	request   context.Context
	ctx       context.Context // request, with a timeout once it has waited
	usage     *connUsage
	stopWait  context.CancelFunc // nil: it has not waited yet

	bytes, steps int
	slot         *slot // nil: the read is small, or its response holds the slot
	reservation  *Reservation
}

// step is called before the read goes on. It reserves memory for what was read.
func (r *readAdmission) step(bytes int) error {
	r.bytes += bytes
	r.steps++
	if r.slot != nil {
		runtime.Gosched() // lets waiting requests run
		if err := context.Cause(r.request); err != nil {
			return err
		}
		if a := r.admission; r.bytes <= yieldBytes && a.slots.waiting.Load() > 0 && time.Since(r.slot.started) >= a.limits.Load().slotTurn {
			if err := r.waitForSlot(); err != nil {
				return err
			}
			return r.reserveLarge(int64(r.bytes))
		}
		return r.reserveLarge(int64(bytes))
	}
	if r.bytes <= unmeteredBytes && r.steps <= unmeteredSteps {
		return nil
	}
	crowded := r.admission.slots.waiting.Load() > 0 // a read without a slot would start again
	if !crowded && r.bytes <= smallBytes && r.steps <= smallSteps && r.growSmall(bytes) {
		return nil
	}
	if !r.admission.slots.tryAcquire(r.usage) {
		return errNeedsSlot
	}
	r.cancel()
	r.slot = r.admission.slots.newSlot()
	return r.reserveLarge(int64(r.bytes))
}

// growSmall reserves more memory from the small quota, or returns false.
func (r *readAdmission) growSmall(bytes int) bool {
	if r.reservation == nil {
		r.reservation = r.usage.reserveSmall(r.bytes)
		return r.reservation != nil
	}
	n := int64(bytes) * r.usage.copies
	if !r.reservation.quota.tryAcquire(n) {
		return false
	}
	r.reservation.reserved += n
	return true
}

func (r *readAdmission) cancel() {
	if r.reservation != nil {
		r.reservation.cancel()
		r.reservation = nil
	}
}

// reserveLarge reserves more memory from the large quota, and waits for it.
func (r *readAdmission) reserveLarge(bytes int64) error {
	if r.reservation == nil {
		r.reservation = &Reservation{usage: r.usage, quota: &r.usage.large}
	}
	bytes *= r.usage.copies
	if r.reservation.reserved+bytes > r.admission.limits.Load().Read {
		return ErrTooLarge
	}
	if !r.reservation.quota.tryAcquire(bytes) {
		if err := r.reservation.quota.acquire(r.waitContext(), bytes); err != nil {
			return err
		}
	}
	r.reservation.reserved += bytes
	return nil
}

// reserveResponse reserves the memory of a small response. The smallest need none.
func (r *readAdmission) reserveResponse(size int) bool {
	if size <= wire.MaxCopiedBytes || r.reservation != nil {
		return true
	}
	r.reservation = r.usage.reserveSmall(size)
	return r.reservation != nil
}

// waitForSlot queues for a slot, behind the reads that wait. It gives up its slot and
// its reservation meanwhile, because they may wait for those.
func (r *readAdmission) waitForSlot() error {
	r.cancel()
	r.slot.release()
	r.slot = nil
	if err := r.admission.slots.acquire(r.waitContext(), r.usage); err != nil {
		return err
	}
	r.slot = r.admission.slots.newSlot()
	return nil
}

// waitContext is the request's context, limited to the time that a read may
// wait.
func (r *readAdmission) waitContext() context.Context {
	if r.stopWait == nil {
		r.ctx, r.stopWait = context.WithTimeoutCause(r.ctx, r.admission.limits.Load().ReadTimeout, errReadTimeout)
	}
	return r.ctx
}

func (r *readAdmission) end() {
	r.slot.release()
	if r.stopWait != nil {
		r.stopWait()
	}
}

// ChunkedRead is the admission of one RangeStream. It starts as a small read.
// Once it is large, it reserves streamBytes for all its chunks and takes a slot
// for each chunk.
type ChunkedRead struct {
	admission *Controller
	ctx       context.Context // of the stream
	usage     *connUsage
	bytes     int
	steps     int
	quota     *connQuota
	reserved  int64 // zero while the read is small
	slot      *slot // nil: none
}

// ReadChunks returns the admission of a stream's read. The caller closes it, and passes
// the error of the read through [Controller.Refusal].
func (a *Controller) ReadChunks(ctx context.Context, from *Caller) *ChunkedRead {
	return &ChunkedRead{admission: a, ctx: ctx, usage: from.usage, quota: &from.usage.streams}
}

// Step is called while a chunk is read.
func (r *ChunkedRead) Step(int) error {
	r.steps++
	if r.reserved > 0 {
		runtime.Gosched() // lets waiting requests run
	}
	return context.Cause(r.ctx)
}

// BeforeNext is called with the size of the chunk that was read, before the
// next one is read.
func (r *ChunkedRead) BeforeNext(bytes int) error {
	r.bytes += bytes
	if r.bytes <= unmeteredBytes && r.steps <= unmeteredSteps {
		return nil
	}
	r.slot.release()
	r.slot = nil
	ctx, cancel := context.WithTimeoutCause(r.ctx, r.admission.limits.Load().ReadTimeout, errReadTimeout)
	defer cancel()
	u := r.usage
	u.released()
	if r.reserved == 0 {
		if err := r.quota.acquire(ctx, streamBytes); err != nil {
			return err
		}
		r.reserved = streamBytes
	}
	if err := r.admission.slots.acquire(ctx, u); err != nil {
		return err
	}
	r.slot = r.admission.slots.newSlot()
	return nil
}

// Sending is called when a chunk was read and the one before it will be sent.
func (r *ChunkedRead) Sending() {
	if r.slot != nil {
		r.slot.releaseAfterSending()
	}
}

// Close releases the slot and the memory.
func (r *ChunkedRead) Close() {
	r.slot.release()
	if r.reserved > 0 {
		r.quota.release(r.reserved)
		r.usage.released()
	}
}
