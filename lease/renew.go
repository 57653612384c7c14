// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"context"
	"errors"
	"fmt"
)

// Renew restarts a lease with its whole TTL and returns that in seconds.
//
// An expired lease is not renewed, even if its revocation is not applied yet.
// Renew then waits for the revocation before it returns [ErrNotFound], so that
// the caller finds the lease's keys deleted. If the state contains a
// checkpoint, the renewal is recorded there before Renew returns, because the
// next leader must not start from the checkpoint.
//
// A member that was suspended or disconnected may believe that it still leads.
// So it confirms its leadership after the renewal: then any later leader starts
// with the whole TTL. It also confirms it before it returns [ErrNotFound],
// because a later leader may have granted the lease.
//
// Renew fails with [ErrNotLeading] if this member does not lead or loses its
// leadership, and with ctx's error.
func (k *Keeper) Renew(ctx context.Context, id int64) (ttl int64, err error) {
	for {
		renewed, pending, err := k.renew(ctx, id)
		if pending == nil {
			return renewed.ttl, k.confirmed(ctx, renewed.term, err)
		}
		select {
		case <-pending.done:
		case <-pending.ended:
			return 0, ErrNotLeading
		case <-ctx.Done():
			return 0, ctx.Err()
		}
		if pending.expiry {
			return 0, k.confirmed(ctx, renewed.term, ErrNotFound)
		}
	}
}

// confirmed returns the outcome of a request about a lease. Success and
// [ErrNotFound] come from the clocks of a term, and hold only if this member
// still leads in it.
func (k *Keeper) confirmed(ctx context.Context, term uint64, outcome error) error {
	if outcome != nil && !errors.Is(outcome, ErrNotFound) {
		return outcome
	}
	err := k.options.ConfirmLeadership(ctx, term)
	switch {
	case err == nil:
		return outcome
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return fmt.Errorf("%w: %w", ErrNotLeading, err)
}

// renewal is a renewed TTL in seconds, and the term of the leader that measures
// it.
type renewal struct {
	ttl  int64
	term uint64
}

// renewalWait is what a renewal has to wait for.
type renewalWait struct {
	done, ended <-chan struct{}
	expiry      bool
}

func (k *Keeper) renew(ctx context.Context, id int64) (renewal, *renewalWait, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	s := k.clocks
	if s == nil {
		return renewal{}, nil, ErrNotLeading
	}
	c, now := k.clockLocked(id)
	switch {
	case c == nil:
		return renewal{term: s.term}, nil, ErrNotFound
	case c.deadline <= now:
		if c.removed == nil {
			c.removed = make(chan struct{})
		}
		return renewal{term: s.term}, &renewalWait{c.removed, s.ended, true}, nil
	case c.proposal != nil:
		return renewal{}, &renewalWait{c.proposal, s.ended, false}, nil
	}
	c.reset(now, c.lease.TTL, s.interval)
	s.advance(c)
	if c.checkpointed {
		if err := k.undoCheckpointLocked(ctx, c); err != nil {
			return renewal{term: s.term}, nil, err
		}
	}
	k.metrics.renewed.Inc()
	return renewal{c.lease.TTL, s.term}, nil, nil
}

// undoCheckpointLocked records the renewal of a lease that has a checkpoint. It
// releases the lock meanwhile.
func (k *Keeper) undoCheckpointLocked(ctx context.Context, c *clock) error {
	s := k.clocks
	proposal := make(chan struct{})
	c.proposal = proposal
	k.mu.Unlock()
	err := k.options.Checkpoint(ctx, s.term, map[Ref]int64{c.lease.Ref(): c.lease.TTL})
	k.mu.Lock()
	c.proposal = nil
	close(proposal)
	if err != nil {
		return fmt.Errorf("record the renewal of lease %x: %w", c.lease.ID, err)
	}
	c.checkpointed = false
	if k.clocks != s {
		return ErrNotLeading
	}
	return nil
}
