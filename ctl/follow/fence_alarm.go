// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// alarmFence is the alarm CORRUPT, the only fence that etcd and a cleat cluster before data
// format 11 have. With it they refuse all writes, those of expiring leases included. They still
// serve reads and watches, renew leases, and accept changes of users and roles.
//
// Nothing closes such a source, so one command may lift the alarm just as another takes over.
// Each looks at the other cluster again after its own step, so at least one of them notices, and
// raises the alarm again.
type alarmFence struct{ *Follower }

// isRaised ignores the alarms of members, which have found real corruption.
func (a alarmFence) isRaised(ctx context.Context) (bool, error) {
	r, err := a.source.AlarmList(ctx)
	if err != nil {
		return false, fmt.Errorf("ask the source for its alarms: %w", err)
	}
	return slices.ContainsFunc(r.Alarms, func(alarm *pb.AlarmMember) bool {
		return alarm.Alarm == pb.AlarmType_CORRUPT && alarm.MemberID == 0
	}), nil
}

func (a alarmFence) raise(ctx context.Context) error { return a.request(ctx, pb.AlarmRequest_ACTIVATE) }

// close only checks that the alarm is still raised.
func (a alarmFence) close(ctx context.Context) error {
	raised, err := a.isRaised(ctx)
	if err == nil && !raised {
		return errFenceLifted
	}
	return err
}

func (a alarmFence) lift(ctx context.Context) error {
	return a.request(ctx, pb.AlarmRequest_DEACTIVATE)
}

func (a alarmFence) request(ctx context.Context, action pb.AlarmRequest_AlarmAction) error {
	r := &pb.AlarmRequest{Action: action, Alarm: pb.AlarmType_CORRUPT}
	_, err := pb.NewMaintenanceClient(a.sourceConn()).Alarm(ctx, r)
	return err
}
