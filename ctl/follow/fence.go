// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
)

// A take-over ends the source's service before this cluster begins its own:
//
//	raise the fence ── catch up and compare ── close the source ── accept writes here
//
// No acknowledged change is lost. The fence is an entry of the source's log, and the source
// refuses every later change of what this cluster copies. The comparison begins after that
// entry. Closing succeeds only for the fence that was raised then, so nobody has lifted it in
// between, not even for a moment.
//
// No client of the source misses a write of this cluster. The source is closed before the first
// one, and then refuses linearizable reads, watches and renewals. It may have confirmed renewals
// after the comparison. The grace period covers those of the leases up to shortTTL (see
// lease.Grace), and the remaining times of the others are read again from the closed source; see
// leases.go.
//
// The two clusters never both accept writes, wherever a command dies and however many run. The
// source's log orders the closing and a lift. If the lift is first, the closing fails and the
// take-over with it. If the closing is first, the lift fails. So closing is the point of no
// return, and it admits only the cluster that has raised the fence.
//
// A repeated command finishes from any point. Raising and closing are idempotent, and a closed
// source still serves the reads of a take-over (see admin.TakeOverHeader), so the command takes
// the same steps again.
//
// A forced take-over needs no fence, and may run beside a command that fails. Two clusters that
// accept writes are worse than none. So a command lifts only a fence that it has raised itself,
// and only if this cluster confirms, before and after, that it still follows.
//
// Not covered: an operator who lifts the fence by force, a source that returns to a state from
// before the fence, and a source that has only the alarm (see alarmFence).

// fenceKind is the means by which a source is fenced.
type fenceKind interface {
	// isRaised fails if the fence is known to be that of another cluster.
	isRaised(ctx context.Context) (bool, error)
	raise(ctx context.Context) error
	// close fails if the fence was lifted after raise.
	close(ctx context.Context) error
	// lift fails with errSourceClosed after close.
	lift(ctx context.Context) error
}

var (
	errSourceClosed = errors.New("the source is closed")
	errFenceLifted  = errors.New("the source's fence was lifted during the take-over: run the command again")
)

// sourceFence is the fence of one take-over. A nil fence does nothing.
type sourceFence struct {
	*Follower
	kind    fenceKind // nil before find
	effect  string    // what the user must know about the fenced source
	command string    // that lifts the fence by hand

	found bool // the source was fenced already
	sent  bool // the source may have applied this take-over's request
}

// find chooses the kind of the fence, and notes whether the source is fenced already.
func (s *sourceFence) find(ctx context.Context) error {
	if s == nil {
		return nil
	}
	s.kind, s.command = &cleatFence{Follower: s.Follower}, "cleatctl unfence"
	s.effect = "The source accepts no more writes"
	found, err := s.kind.isRaised(ctx)
	if status.Code(err) == codes.Unimplemented {
		s.kind, s.command = alarmFence{s.Follower}, "etcdctl alarm disarm"
		s.effect += "; etcdctl alarm disarm reverts that. " +
			"It still serves reads and watches, and renews leases: stop it after the take-over"
		found, err = s.kind.isRaised(ctx)
	}
	s.found = found
	return err
}

func (s *sourceFence) raise(ctx context.Context) error {
	if s == nil {
		return nil
	}
	if err := s.find(ctx); err != nil {
		return err
	}
	s.sent = true
	// An abandoned request could be applied after the one that lifts the fence.
	if err := s.kind.raise(context.WithoutCancel(ctx)); err != nil {
		return fmt.Errorf("fence the source: %w", err)
	}
	s.Report("%s", s.effect)
	return nil
}

// close is the last step at the source. It ignores the cancellation of ctx once it has begun.
func (s *sourceFence) close(ctx context.Context) error {
	if s == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	err := s.kind.close(context.WithoutCancel(ctx))
	if errors.Is(err, errFenceLifted) { // whatever fence the source has now is not this one
		s.found, s.sent = false, false
	}
	return err
}

// lift undoes raise after the take-over has failed with cause. Its error says that the
// source stays fenced, and why.
func (s *sourceFence) lift(ctx context.Context, cause error) error {
	switch {
	case s == nil || !s.found && !s.sent:
		return nil
	case errors.Is(cause, errMaybeTakenOver):
		return errors.New("the source stays fenced, or both clusters might accept writes")
	}
	if err := s.checkFollowing(ctx); err != nil {
		return fmt.Errorf("the source stays fenced, because %w", err)
	}
	if s.found {
		return fmt.Errorf("the source stays fenced, as it was before: "+
			"if no cluster has taken over from it, run %s there", s.command)
	}
	switch err := s.kind.lift(ctx); {
	case errors.Is(err, errSourceClosed):
		return fmt.Errorf("the source stays fenced, because it has handed over: "+
			"run the command again, or %s at the source if this cluster has not taken over", s.command)
	case err != nil:
		return fmt.Errorf("the source may still be fenced (%v): run %s there", err, s.command)
	}
	if err := s.checkFollowing(ctx); err != nil {
		return errors.Join(s.raiseAgain(ctx), fmt.Errorf("the source must stay fenced, because %w", err))
	}
	s.Report("The fence is lifted: the source accepts writes again")
	return nil
}

// checkFollowing fails unless this cluster confirms that it follows. It outlasts an election.
func (s *sourceFence) checkFollowing(ctx context.Context) error {
	for attempt := 1; ; attempt++ {
		state, err := s.confirmedState(ctx)
		switch {
		case err == nil && state.Source != 0:
			return nil
		case err == nil:
			return errors.New("another command has made this cluster take over")
		case attempt == maxTakeOverFailures:
			return fmt.Errorf("this cluster does not confirm that it still follows (%v): "+
				"run the command again, or %s at the source if this cluster has not taken over", err, s.command)
		}
		_ = backoff.Sleep(ctx, retryDelay)
	}
}

// keep raises the fence again if it was lifted while this cluster took over.
func (s *sourceFence) keep(ctx context.Context) error {
	if s == nil {
		return nil
	}
	if raised, err := s.kind.isRaised(ctx); err != nil || raised { // the source may be shut down by now
		return nil
	}
	return s.raiseAgain(ctx)
}

// raiseAgain also closes the source, because this cluster may accept writes.
func (s *sourceFence) raiseAgain(ctx context.Context) error {
	err := s.kind.raise(ctx)
	if err == nil {
		err = s.kind.close(ctx)
	}
	if err != nil {
		return fmt.Errorf("both clusters may accept writes, because the fence was lifted "+
			"and cannot be raised again (%v): stop the source", err)
	}
	s.Report("The source is fenced again; writes that it has accepted in between are only there")
	return nil
}

// cleatFence is the fence of a cleat cluster from data format 11 on. Its methods fail with
// Unimplemented at any other source.
type cleatFence struct {
	*Follower
	index uint64 // of the fence that raise has raised or found
}

func (c *cleatFence) isRaised(ctx context.Context) (bool, error) {
	fence, err := c.request(ctx, admin.FenceRequest_GET)
	if err != nil {
		return false, fmt.Errorf("ask the source for its fence: %w", err)
	}
	return fence.Successor != 0, nil
}

func (c *cleatFence) raise(ctx context.Context) error {
	fence, err := c.request(ctx, admin.FenceRequest_RAISE)
	c.index = fence.GetIndex()
	return err
}

func (c *cleatFence) close(ctx context.Context) error {
	fence, err := c.request(ctx, admin.FenceRequest_CLOSE)
	switch {
	case err != nil:
		return fmt.Errorf("close the source: %w", err)
	case fence.Index != c.index:
		return errFenceLifted
	}
	c.Report("The source is closed: it refuses linearizable reads, watches and renewals")
	return nil
}

func (c *cleatFence) lift(ctx context.Context) error {
	fence, err := c.request(ctx, admin.FenceRequest_LIFT)
	if fence.GetClosed() {
		return errSourceClosed
	}
	return err
}

// request fails if the source has the fence of another cluster.
func (c *cleatFence) request(ctx context.Context, action admin.FenceRequest_Action) (*admin.FenceResponse, error) {
	r := &admin.FenceRequest{Action: action, ClusterId: c.sourceID.Load(), Successor: c.hereID.Load(), Index: c.index}
	fence, err := admin.NewSourceClient(c.sourceConn()).Fence(ctx, r)
	if err == nil && fence.Successor != 0 && fence.Successor != r.Successor {
		return nil, fmt.Errorf("cluster %x has fenced the source, and this is cluster %x: "+
			"use that cluster, or run cleatctl unfence at the source if it has not taken over", fence.Successor, r.Successor)
	}
	return fence, err
}
