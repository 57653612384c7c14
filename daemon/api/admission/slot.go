// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"sync"
	"time"
)

// maxWaitingReads may wait for a slot. Each costs one goroutine.
const maxWaitingReads = 8192

// slot is the right to run one large read.
type slot struct {
	usage   *connUsage
	started time.Time
	once    sync.Once
}

// trySlot returns nil unless a slot is free and nobody waits.
func (a *Controller) trySlot(from *Caller) *slot {
	if !a.slots.TryAcquire(1) {
		return nil
	}
	return newSlot(from)
}

// awaitSlot waits for the turn of the caller's user.
func (a *Controller) awaitSlot(ctx context.Context, from *Caller) (*slot, error) {
	if err := a.slots.Acquire(ctx, from.FairClient(), 1); err != nil {
		return nil, err
	}
	return newSlot(from), nil
}

func newSlot(from *Caller) *slot {
	from.usage.slots.Add(1)
	return &slot{usage: from.usage, started: time.Now()}
}

// releaseAfterSending releases the slot after the response was sent, or at the
// latest after twice the time that reading it took: sending takes CPU time
// too, but a client that reads slowly must not keep the slot.
func (s *slot) releaseAfterSending() { time.AfterFunc(2*time.Since(s.started), s.release) }

// release may be called more than once, by any goroutine, and on nil.
func (s *slot) release() {
	if s != nil {
		s.once.Do(func() {
			s.usage.slots.Add(-1)
			s.usage.admission.slots.Release(1)
		})
	}
}
