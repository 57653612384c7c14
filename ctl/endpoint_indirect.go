// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

// indirectMember is a member whose client listener cleatctl has no certificate for. The
// member at the Unix socket has asked it for its status.
type indirectMember struct {
	*admin.MemberStatus
	through dialer
}

// health is that of the member at the socket, whose read needs the quorum and whose alarms
// are the cluster's, unless this member reports a problem of its own.
func (m indirectMember) health(ctx context.Context, c *cli.Context, endpoint string) health {
	verdict := health{Endpoint: endpoint}
	switch own := m.GetStatus(); {
	case own == nil:
		return verdict.failed(errors.New("it is unreachable from this member: " + m.GetUnreached()))
	case own.GetRaft().GetLeader() == 0:
		return verdict.failed(rpctypes.ErrNoLeader)
	case own.GetRaft().GetReplaying():
		return verdict.failed(errors.New("it has not replayed its log since a crash"))
	case own.GetSpace().GetStalled():
		return verdict.failed(errors.New("it does not replicate, because its disk is full"))
	case !own.GetSpace().GetOk():
		return verdict.failed(fmt.Errorf("%s%s ", activeAlarms, pb.AlarmType_NOSPACE))
	}
	verdict = check(ctx, c, memberEndpoint{endpoint: endpoint, dialer: m.through})
	verdict.Took = m.GetRoundTrip().AsDuration().String()
	return verdict
}

// status converts the member's status to etcd's. local is that of the member at the
// socket, which has the versions of etcd's API.
func (m indirectMember) status(local *pb.StatusResponse) (*pb.StatusResponse, error) {
	own := m.GetStatus()
	if own == nil {
		return nil, fmt.Errorf("it is unreachable from this member: %s", m.GetUnreached())
	}
	r, d, s := own.GetRaft(), own.GetDatabase(), proto.CloneOf(local)
	s.Header = &pb.ResponseHeader{ClusterId: own.GetClusterId(), MemberId: m.GetId(), Revision: d.GetRevision(), RaftTerm: r.GetTerm()}
	s.DbSize, s.DbSizeInUse, s.DbSizeQuota = d.GetSize(), d.GetSizeInUse(), d.GetQuota()
	s.Leader, s.RaftIndex, s.RaftTerm, s.RaftAppliedIndex, s.IsLearner = r.GetLeader(), r.GetCommit(), r.GetTerm(), r.GetApplied(), r.GetLearner()
	s.Errors = nil
	if s.Leader == 0 {
		s.Errors = append(s.Errors, rpctypes.ErrNoLeader.Error())
	}
	if r.GetReplaying() {
		s.Errors = append(s.Errors, "cleat: this member has not replayed its log since a crash")
	}
	for _, a := range own.GetAlarms() {
		s.Errors = append(s.Errors, (&pb.AlarmMember{MemberID: a.GetMember(), Alarm: pb.AlarmType(pb.AlarmType_value[a.GetType()])}).String())
	}
	return s, nil
}
