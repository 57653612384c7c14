// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// sourceFence is the alarm CORRUPT at the source, with which etcd refuses all writes,
// those of expiring leases included. It still serves reads. A nil fence does nothing.
//
// Two clusters that accept writes are worse than none. So a take-over lifts only a fence
// that it has raised itself, and only if this cluster accepts no writes.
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
	s.Report("The source accepts no more writes; etcdctl alarm disarm ends that")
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
	case s.hasTakenOver(ctx):
		return errors.New("the source stays fenced, because another command has made this cluster take over")
	case s.found:
		return errors.New("the source stays fenced, as it was before: if no cluster has taken over from it, run etcdctl alarm disarm there")
	}
	if _, err := s.alarm(ctx, pb.AlarmRequest_DEACTIVATE); err != nil {
		return fmt.Errorf("the source may still be fenced (%v): run etcdctl alarm disarm there", err)
	}
	s.Report("The fence is lifted: the source accepts writes again")
	return nil
}

// hasTakenOver reports whether this cluster is known to follow no longer.
func (s *sourceFence) hasTakenOver(ctx context.Context) bool {
	state, err := s.confirmedState(ctx)
	return err == nil && state.Source == 0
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
