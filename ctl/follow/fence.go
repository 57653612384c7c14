// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/backoff"
)

// sourceFence is the alarm CORRUPT at the source, with which etcd refuses all writes,
// those of expiring leases included. It still serves reads. A nil fence does nothing.
//
// Two clusters that accept writes are worse than none. So a take-over lifts only a fence
// that it has raised itself, and only if this cluster confirms that it still follows.
//
// One command may lift the fence just as another takes over. Each looks at the other
// cluster again after its own step, so at least one of them notices, and raises it again.
type sourceFence struct {
	*Follower
	found bool // the source was fenced already
	sent  bool // the source may have applied this take-over's alarm
}

// find notes whether the source is fenced already.
func (s *sourceFence) find(ctx context.Context) error {
	if s == nil {
		return nil
	}
	found, err := s.isRaised(ctx)
	if err == nil {
		s.found = found
	}
	return err
}

func (s *sourceFence) raise(ctx context.Context) error {
	if s == nil {
		return nil
	}
	if err := s.find(ctx); err != nil {
		return err
	}
	if !s.found {
		s.sent = true
		// An abandoned request could be applied after the one that lifts the fence.
		if _, err := s.alarm(context.WithoutCancel(ctx), pb.AlarmRequest_ACTIVATE); err != nil {
			return fmt.Errorf("fence the source: %w", err)
		}
	}
	s.Report("The source accepts no more writes; etcdctl alarm disarm reverts that")
	return nil
}

// check fails if somebody has lifted the fence.
func (s *sourceFence) check(ctx context.Context) error {
	if s == nil {
		return nil
	}
	raised, err := s.isRaised(ctx)
	if err == nil && !raised {
		s.found = false
		return errors.New("the source's alarm was disarmed during the take-over: run the command again")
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
		return errors.New("the source stays fenced, as it was before: if no cluster has taken over from it, run etcdctl alarm disarm there")
	}
	if _, err := s.alarm(ctx, pb.AlarmRequest_DEACTIVATE); err != nil {
		return fmt.Errorf("the source may still be fenced (%v): run etcdctl alarm disarm there", err)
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
				"run the command again, or etcdctl alarm disarm at the source if this cluster has not taken over", err)
		}
		_ = backoff.Sleep(ctx, retryDelay)
	}
}

// keep raises the fence again if it was lifted while this cluster took over.
func (s *sourceFence) keep(ctx context.Context) error {
	if s == nil {
		return nil
	}
	if raised, err := s.isRaised(ctx); err != nil || raised { // the source may be shut down by now
		return nil
	}
	return s.raiseAgain(ctx)
}

func (s *sourceFence) raiseAgain(ctx context.Context) error {
	if _, err := s.alarm(ctx, pb.AlarmRequest_ACTIVATE); err != nil {
		return fmt.Errorf("both clusters may accept writes, because the fence was lifted and cannot be raised again (%v): stop the source", err)
	}
	s.Report("The source is fenced again; writes that it has accepted in between are only there")
	return nil
}

// isRaised ignores the alarms of members, which have found real corruption.
func (s *sourceFence) isRaised(ctx context.Context) (bool, error) {
	r, err := s.source.AlarmList(ctx)
	if err != nil {
		return false, fmt.Errorf("ask the source for its alarms: %w", err)
	}
	return slices.ContainsFunc(r.Alarms, func(a *pb.AlarmMember) bool { return a.Alarm == pb.AlarmType_CORRUPT && a.MemberID == 0 }), nil
}

func (s *sourceFence) alarm(ctx context.Context, action pb.AlarmRequest_AlarmAction) (*pb.AlarmResponse, error) {
	return pb.NewMaintenanceClient(s.sourceConn()).Alarm(ctx, &pb.AlarmRequest{Action: action, Alarm: pb.AlarmType_CORRUPT})
}
