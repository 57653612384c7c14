// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"container/heap"
	"context"
	"fmt"
	"math"
	"time"
)

// takeDue takes expired leases, and those that need a checkpoint, up to a batch
// of each. If there are none it returns the time until the next one is due;
// zero means that there may be more.
//
// From now on an expired lease cannot be renewed, whatever happens to the
// proposal, and a renewal has to reset the checkpoint.
func (k *Keeper) takeDue(s *clocks) (expired, checkpoints []*clock, idle time.Duration) {
	k.mu.Lock()
	defer k.mu.Unlock()
	s.applyChanges(k.now)
	now := k.now()
	// Each iteration handles one clock. The limit keeps the lock short.
	for range checkpointBatch {
		if len(s.queue) == 0 {
			return expired, checkpoints, math.MaxInt64
		}
		c := s.queue[0]
		if c.due > now {
			return expired, checkpoints, time.Duration(c.due - now)
		}
		if len(expired) == expireBatch {
			break
		}
		heap.Pop(&s.queue)
		if c.deadline <= now {
			expired = append(expired, c)
			continue
		}
		if c.checkpoint <= now {
			if c.proposal == nil {
				c.checkpointed = true
				c.proposal = make(chan struct{})
				checkpoints = append(checkpoints, c)
			}
			c.scheduleCheckpoint(now, s.interval)
		}
		s.enqueue(c)
	}
	return expired, checkpoints, 0
}

// expire proposes the revocation of leases, and returns those that still exist
// afterwards to the queue.
func (k *Keeper) expire(ctx context.Context, s *clocks, expired []*clock) error {
	if len(expired) == 0 {
		return nil
	}
	refs := make([]Ref, len(expired))
	for i, c := range expired {
		refs[i] = c.lease.Ref()
	}
	err := k.options.Expire(ctx, s.term, refs)

	k.mu.Lock()
	defer k.mu.Unlock()
	s.applyChanges(k.now)
	left := 0
	for _, c := range expired {
		if s.byID[c.lease.ID] == c {
			s.enqueue(c)
			left++
		}
	}
	k.metrics.expired.Add(float64(len(expired) - left))
	if err == nil && left > 0 {
		err = fmt.Errorf("lease: %d leases still exist after their revocation", left)
	}
	return err
}

// checkpoint records the remaining time of leases. If it fails, they may only
// live longer, and the next interval tries again. Renewals wait for it, so the
// recorded time cannot be outdated.
func (k *Keeper) checkpoint(ctx context.Context, s *clocks, checkpoints []*clock) error {
	if len(checkpoints) == 0 {
		return nil
	}
	remaining := make(map[Ref]int64, len(checkpoints))
	k.mu.Lock()
	now := k.now()
	for _, c := range checkpoints {
		remaining[c.lease.Ref()] = max(c.remaining(now), 1)
	}
	k.mu.Unlock()
	err := k.options.Checkpoint(ctx, s.term, remaining)

	k.mu.Lock()
	defer k.mu.Unlock()
	for _, c := range checkpoints {
		close(c.proposal)
		c.proposal = nil
	}
	return err
}
