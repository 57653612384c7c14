// SPDX-License-Identifier: Apache-2.0

package membership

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
//     no other member has the turn, and the cluster can spare this one (turn_spare.go).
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
//     that begins later sees the turn; see [TurnHolder].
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
//   - Clusters that are meant to have one or two voters, which have no quorum while a voter is down.
//     Without the setting voters, that includes one whose third voter was removed before the wait began,
//     until its successor has joined.
//   - A learner that stores its turn while its promotion is in flight. It stops as a voter.
//   - An explicit release while the command may still stop the member.
//   - A leader of a version without turns. It stores the turn, but its repairs and removals do not
//     consider it.

// CheckTurn implements admin.MaintenanceServer.
func (s *Turns) CheckTurn(ctx context.Context, r *admin.CheckTurnRequest) (*admin.CheckTurnResponse, error) {
	if !s.State.Replicates() {
		return &admin.CheckTurnResponse{Needless: true}, nil
	}
	_, intended, obstacle := s.check(ctx, int(r.IntendedVoters))
	if obstacle == "" && s.downtime.host.commandRuns() {
		obstacle = "another cleatctl maintain runs on this machine"
	}
	if obstacle != "" {
		return &admin.CheckTurnResponse{Obstacle: obstacle, IntendedVoters: int64(intended)}, nil
	}
	name, err := s.downtime.host.createLockFile()
	if err != nil {
		s.Logger.Warn("cannot create the lock file for maintenance", "cause", err)
	}
	return &admin.CheckTurnResponse{LockFile: name, IntendedVoters: int64(intended)}, nil
}

// TakeTurn implements admin.MaintenanceServer.
func (s *Turns) TakeTurn(ctx context.Context, r *admin.TakeTurnRequest) (*admin.TakeTurnResponse, error) {
	if r.Id == 0 {
		return nil, status.Error(codes.InvalidArgument, "a request for the turn needs a random ID")
	}
	if !s.State.Replicates() {
		return nil, status.Error(codes.FailedPrecondition, "this member takes no part in a cluster, and needs no turn")
	}
	return &admin.TakeTurnResponse{Obstacle: s.take(ctx, r.Id, int(r.IntendedVoters))}, nil
}

// take returns "" if the command with the ID may start. Run ends a turn that it leaves behind.
func (s *Turns) take(ctx context.Context, id uint64, seen int) (obstacle string) {
	s.writing.Lock()
	defer s.writing.Unlock()
	old, intended, obstacle := s.check(ctx, seen)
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
	if _, obstacle := s.checkSpare(ctx, intended); obstacle != "" {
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
// It counts the voters whatever the obstacle is, because one may be removed before that is gone.
func (s *Turns) check(ctx context.Context, seen int) (t turn, intended int, obstacle string) {
	t, err := s.readCurrent(ctx)
	intended, obstacle = s.checkSpare(ctx, seen)
	switch {
	case err != nil:
		obstacle = noQuorum
	case t.Member != 0 && t.Member != s.Self:
		obstacle = s.MemberName(t.Member) + " has the turn"
	case s.downtime.awaitsReport(t.ID):
		obstacle = fmt.Sprintf("this member has the turn for another command; if that one no longer runs, "+
			"run cleatctl maintain --release %s", s.MemberName(s.Self))
	}
	return t, intended, obstacle
}

// checkSpare returns how many voters the cluster is meant to have, and why it cannot spare this member
// now, or "". seen is that number from the previous check of the same wait, or 0.
func (s *Turns) checkSpare(ctx context.Context, seen int) (intended int, obstacle string) {
	all, err := s.Status(ctx, &admin.StatusRequest{Members: true})
	if err != nil {
		return seen, "this member cannot get its status: " + status.Convert(err).Message()
	}
	inRepair := s.InRepair()
	intended = all.IntendedVoters(seen, len(inRepair))
	return intended, whyNeeded(all, intended, inRepair)
}
