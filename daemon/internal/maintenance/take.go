// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

// Why a command that starts does not cost the quorum
//
// The examples have the voters A, B and C. A member permits a command after three steps, in this
// order (take).
//
//  1. It reads the turn after a read index, and asks all members for their status. It continues if
//     no other member has the turn, and the cluster can spare this one (spare.go).
//
//     This step is not needed for safety. It keeps a member that must wait from holding the turn,
//     which the member that it waits for may need.
//
//  2. It stores its turn, on the condition that the item is still as it has read it.
//
//     Without the condition: A and B ask at once. Each finds the turn free and the other one
//     running, and both reboot. With it, the log orders the two writes and the second one fails,
//     whichever member leads, and however often that changes.
//
//  3. It asks all members again, and continues only if the cluster can still spare it.
//
//     Without this step: A finishes step 1 and is then delayed. B takes the turn and stops, and an
//     administrator releases B's turn. The item is again as A has read it, and A stops too. A check
//     that begins after the write cannot be overtaken by another turn. It also sees each removal
//     that began before the write, because a removal first marks its member. A repair or a removal
//     that begins later sees the turn; see [Holder].
//
// A write with an unknown outcome permits nothing, and is not repeated. If it is committed after
// all, however late, the member finds a turn for which it has permitted no command, and ends it.
//
// The member then hands over its leadership. That only spares the clients an election, so a failed
// transfer does not hold the command back. The member may also be elected again before it stops,
// which a ban could prevent only at the price of availability. It then steps down once more when
// it stops, as every leader does.
//
// What is not covered:
//
//   - A voter that fails, or is stopped without the turn, after step 3.
//   - Clusters of one or two voters, which have no quorum while a voter is down.
//   - An explicit release while the command may still stop the member.
//   - A leader of a version without turns. It stores the turn, but its repairs and removals do not
//     consider it.

// CheckTurn implements admin.MaintenanceServer.
func (s *Service) CheckTurn(ctx context.Context, _ *admin.CheckTurnRequest) (*admin.CheckTurnResponse, error) {
	if !s.State.Replicates() {
		return &admin.CheckTurnResponse{Needless: true}, nil
	}
	if _, obstacle := s.check(ctx); obstacle != "" {
		return &admin.CheckTurnResponse{Obstacle: obstacle}, nil
	}
	if s.downtime.host.commandRuns() {
		return &admin.CheckTurnResponse{Obstacle: "another cleatctl maintain runs on this machine"}, nil
	}
	name, err := s.downtime.host.createLockFile()
	if err != nil {
		s.Logger.Warn("cannot create the lock file for maintenance", "cause", err)
	}
	return &admin.CheckTurnResponse{LockFile: name}, nil
}

// TakeTurn implements admin.MaintenanceServer.
func (s *Service) TakeTurn(ctx context.Context, r *admin.TakeTurnRequest) (*admin.TakeTurnResponse, error) {
	if r.Id == 0 {
		return nil, status.Error(codes.InvalidArgument, "a request for the turn needs a random ID")
	}
	if !s.State.Replicates() {
		return nil, status.Error(codes.FailedPrecondition, "this member takes no part in a cluster, and needs no turn")
	}
	return &admin.TakeTurnResponse{Obstacle: s.take(ctx, r.Id)}, nil
}

// take returns "" if the command with the ID may start. Run ends a turn that it leaves behind.
func (s *Service) take(ctx context.Context, id uint64) (obstacle string) {
	s.writing.Lock()
	defer s.writing.Unlock()
	old, obstacle := s.check(ctx)
	if obstacle != "" {
		return obstacle
	}
	if old.Member != s.Self {
		s.downtime.reset() // an administrator may have released the last turn
	}
	clusterID, _ := s.Machine.Cluster() // a failed read stops the member
	stored, err := s.replace(ctx, old, &turn{Cluster: clusterID, Member: s.Self, ID: id, Uptime: s.Machine.Uptime()})
	if err != nil {
		return noQuorum
	}
	if !stored {
		return "another member has just taken the turn"
	}
	if obstacle := s.checkSpare(ctx); obstacle != "" {
		return obstacle
	}
	transfer, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	s.Node.StepDown(transfer)
	if ctx.Err() != nil { // the caller would not get the permission, and never report its command
		return "the request was canceled"
	}
	s.downtime.begin(id)
	s.Logger.Info("took the turn for maintenance")
	return ""
}

const noQuorum = "this member has no quorum, or has not caught up; cleatctl status says why"

// check is step 1. A member may renew its own turn for another command once the last one has exited.
func (s *Service) check(ctx context.Context) (t turn, obstacle string) {
	t, err := s.readCurrent(ctx)
	switch {
	case err != nil:
		return t, noQuorum
	case t.Member != 0 && t.Member != s.Self:
		return t, s.MemberName(t.Member) + " has the turn"
	case s.downtime.awaitsReport(t.ID):
		return t, fmt.Sprintf("this member has the turn for another command; if that one no longer runs, "+
			"run cleatctl maintain --release %s", s.MemberName(s.Self))
	}
	return t, s.checkSpare(ctx)
}

// checkSpare returns why the cluster cannot spare this member now, or "".
func (s *Service) checkSpare(ctx context.Context) (obstacle string) {
	all, err := s.Status(ctx, &admin.StatusRequest{Members: true})
	if err != nil {
		return "this member cannot get its status: " + status.Convert(err).Message()
	}
	return whyNeeded(all, s.Machine.Members(), s.InRepair())
}
