// SPDX-License-Identifier: Apache-2.0

package waiting

import (
	"context"
	"os"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/process"
)

// adminServer has the calls of administrators that the role serves.
type adminServer struct {
	admin.UnimplementedAdminServer
	role *Server
}

// Status says what the machine waits for. Only members have metrics for cleatctl top.
func (a adminServer) Status(_ context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
	s, p := a.role, a.role.tasks
	if len(r.Metrics) > 0 {
		return nil, s.Refusal(codes.FailedPrecondition).Err()
	}
	why := s.why.Load()
	response := &admin.StatusResponse{
		Waiting:       s.Problem().Finding(why.What, why.Advice),
		JoinsByItself: s.joinsByItself(),
		Version:       s.version,
		Name:          p.Config().Name,
		Doors:         p.Listeners.Status(),
		Process:       &admin.Process{Pid: int64(os.Getpid()), DataDir: p.Dir.Path()},
		Kept:          membership.KeptData(p.Dir, nil),
		ReloadFailure: p.ReloadFailure(),
		Started:       timestamppb.New(s.started),
		Time:          timestamppb.Now(),
	}
	return response, nil
}

// Init founds a cluster, unless the machine has a member that waits to return to one.
func (a adminServer) Init(ctx context.Context, r *admin.InitRequest) (*admin.InitResponse, error) {
	s := a.role
	if s.hasMember() {
		return nil, s.Refusal(codes.FailedPrecondition).Err()
	}
	defer s.Pause()()
	if err := s.tasks.LockOwner(); err != nil {
		return nil, err
	}
	defer s.tasks.UnlockOwner()
	if !r.ForceNewCluster {
		if err := checkInit(ctx, s.tasks.Process, s.facts); err != nil {
			return nil, status.Error(codes.FailedPrecondition, err.Error())
		}
	}
	if err := s.checkCanStart(); err != nil {
		return nil, err
	}
	s.restartAsFounder("", r.SecondSite)
	return &admin.InitResponse{Created: true}, nil
}

// Join makes the machine a member.
func (a adminServer) Join(ctx context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	defer a.role.Pause()()
	return process.SwitchCluster(ctx, a.role.tasks.Process, r, a.role.leave(r.Discard))
}

// LogInAgent makes the machine an agent.
func (a adminServer) LogInAgent(ctx context.Context, r *admin.LogInAgentRequest) (*admin.LogInAgentResponse, error) {
	defer a.role.Pause()()
	return process.BecomeAgent(ctx, a.role.tasks.Process, r, a.role.leave(r.Discard))
}

// LogOutAgent changes nothing, so that a logout can be repeated.
func (a adminServer) LogOutAgent(context.Context, *admin.LogOutAgentRequest) (*admin.LogOutAgentResponse, error) {
	if a.role.hasMember() {
		return nil, a.role.Refusal(codes.FailedPrecondition).Err()
	}
	return new(admin.LogOutAgentResponse), nil
}

// DeleteKept deletes the data of a former member.
func (a adminServer) DeleteKept(_ context.Context, r *admin.DeleteKeptRequest) (*admin.DeleteKeptResponse, error) {
	return new(admin.DeleteKeptResponse), a.role.tasks.DeleteKept(r.Name)
}

// Reload reloads the settings.
func (a adminServer) Reload(ctx context.Context, _ *admin.ReloadRequest) (*admin.ReloadResponse, error) {
	return a.role.tasks.RequestReload(ctx)
}

// hasMember reports whether the machine has the data of a cluster that clients have used.
func (s *Server) hasMember() bool {
	return s.reason == lifecycle.Repairing || s.reason == lifecycle.Rejoining
}

// joinsByItself reports whether the machine may become a member without a command. A token that cannot
// be read counts, because the next attempt reads it again.
func (s *Server) joinsByItself() bool {
	to, err := credential.ReadJoin(s.tasks.Config())
	return s.hasMember() || err != nil || to.Cluster != nil || to.Token != nil
}

// leave gives up a repair or a rejoin that cannot finish, as after a recovery of another member. That
// always needs --discard, because the store is not open, and nobody can tell what data it has.
func (s *Server) leave(discard bool) process.LeaveFunc {
	return func() error {
		if !s.hasMember() || discard {
			return nil
		}
		member := "corrupt"
		if s.reason == lifecycle.Rejoining {
			member = "removed"
		}
		return status.Errorf(codes.FailedPrecondition, "this would give up the data of a %s member: "+
			"run the command again with --discard, which moves the data aside", member)
	}
}
