// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/agent"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/waiting"
)

// agentAdmin is the part of the admin API that an agent serves. The other methods
// fail with an error that points to the members.
type agentAdmin struct {
	admin.UnimplementedAdminServer

	role    *agentRole
	started time.Time
}

func (s *agentAdmin) register(r grpc.ServiceRegistrar) {
	waiting.RegisterPartial(r, admin.Admin_ServiceDesc, s, s.explainMissing)
	waiting.RegisterPartial(r, admin.Backup_ServiceDesc, admin.UnimplementedBackupServer{}, s.explainMissing)
	waiting.RegisterPartial(r, admin.Follow_ServiceDesc, admin.UnimplementedFollowServer{}, s.explainMissing)
	waiting.RegisterPartial(r, admin.Maintenance_ServiceDesc, admin.UnimplementedMaintenanceServer{}, s.explainMissing)
	waiting.RegisterPartial(r, admin.Trust_ServiceDesc, admin.UnimplementedTrustServer{}, s.explainMissing)
}

func (s *agentAdmin) explainMissing(err error) error {
	if status.Code(err) != codes.Unimplemented {
		return err
	}
	now := s.role.agent.Status()
	where := "on a member"
	for _, u := range now.Users {
		if u.Member.Name != "" {
			where = fmt.Sprintf("on a member, such as %s (%s)", u.Member.Name, u.Member.Address)
		}
	}
	return status.Errorf(codes.FailedPrecondition,
		"this machine has no member, it is an agent of %s: run this %s", clusterText(now.Cluster), where)
}

// Status describes the agent. Only members have metrics for cleatctl top.
func (s *agentAdmin) Status(_ context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
	if len(r.Metrics) > 0 {
		return nil, status.Error(codes.Unimplemented, "") // see explainMissing
	}
	now := s.role.agent.Status()
	response := &admin.StatusResponse{
		Version: s.role.version, Name: s.role.Config().Name, ClusterId: parseID(now.Cluster),
		Doors: &admin.Doors{Socket: s.role.Listeners.SocketPath()}, Started: timestamppb.New(s.started),
		Process: &admin.Process{Pid: int64(os.Getpid()), DataDir: s.role.Dir.Path()},
		Agent:   describeAgent(now), Kept: membership.KeptData(s.role.Dir, nil), ReloadFailure: s.role.ReloadFailure(),
	}
	for _, l := range s.role.Listeners.Named(listen.Agent) {
		response.Doors.Agent = l.Addr().String()
	}
	response.Time = timestamppb.Now()
	return response, nil
}

func describeAgent(s agent.Status) *admin.Agent {
	described := &admin.Agent{Access: describeRules(s.Rules)}
	for _, u := range s.Users {
		described.Users = append(described.Users, &admin.AgentUser{
			Name:          u.Name,
			Member:        u.Member.Name,
			MemberId:      parseID(u.Member.ID),
			Address:       u.Member.Address,
			Connected:     u.Connected,
			Endpoints:     u.Endpoints,
			Renewal:       u.Renewal,
			Problem:       u.Problem,
			ProblemReason: u.ProblemReason,
			Certificate: &admin.Certificate{
				Kind:      "client",
				NotBefore: timestamppb.New(u.NotBefore),
				NotAfter:  timestamppb.New(u.NotAfter),
				Serial:    u.Serial,
			},
		})
	}
	return described
}

func describeRules(rules []agent.Rule) (described []*admin.AgentAccess) {
	for _, r := range rules {
		described = append(described, &admin.AgentAccess{Who: r.Who, User: r.User, Namespace: r.Namespace})
	}
	return described
}

// parseID returns zero for an unknown ID.
func parseID(text string) uint64 {
	id, _ := strconv.ParseUint(text, 16, 64)
	return id
}

// Init refuses, because the machine's applications would get an empty store in place of their cluster.
func (s *agentAdmin) Init(context.Context, *admin.InitRequest) (*admin.InitResponse, error) {
	return nil, status.Errorf(codes.FailedPrecondition, "this machine is an agent of %s: "+
		"to create a cluster here, run cleatctl logout --agent first", clusterText(s.role.agent.Status().Cluster))
}

// Join makes the machine a member.
func (s *agentAdmin) Join(ctx context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	return process.SwitchCluster(ctx, s.role.Process, r, process.MayLeave)
}

// DeleteKept deletes the data of a former member.
func (s *agentAdmin) DeleteKept(_ context.Context, r *admin.DeleteKeptRequest) (*admin.DeleteKeptResponse, error) {
	return new(admin.DeleteKeptResponse), s.role.DeleteKept(r.Name)
}

// Reload reloads the settings.
func (s *agentAdmin) Reload(ctx context.Context, _ *admin.ReloadRequest) (*admin.ReloadResponse, error) {
	return s.role.RequestReload(ctx)
}

// LogInAgent adds a user of the cluster.
func (s *agentAdmin) LogInAgent(ctx context.Context, r *admin.LogInAgentRequest) (*admin.LogInAgentResponse, error) {
	u, err := s.role.agent.LogIn(ctx, r.Address, r.Token, agent.Rule{Who: r.Who, Namespace: r.Namespace})
	if err != nil {
		return nil, membership.LoginError(err)
	}
	return &admin.LogInAgentResponse{User: u.Name, NotAfter: timestamppb.New(u.NotAfter)}, nil
}

// AddAgentAccess adds a rule for a user as which the agent has logged in.
func (s *agentAdmin) AddAgentAccess(
	_ context.Context, r *admin.AddAgentAccessRequest,
) (*admin.AddAgentAccessResponse, error) {
	rule := agent.Rule{Who: r.Rule.GetWho(), User: r.Rule.GetUser(), Namespace: r.Rule.GetNamespace()}
	if err := s.role.agent.Add(rule); err != nil {
		return nil, membership.LoginError(err)
	}
	response := new(admin.AddAgentAccessResponse)
	if user, address := s.role.Config().AgentAddress(); user == rule.User {
		response.ListenAgent = address
	}
	return response, nil
}

// RemoveAgentAccess revokes the access of a user or group of the machine.
func (s *agentAdmin) RemoveAgentAccess(
	_ context.Context, r *admin.RemoveAgentAccessRequest,
) (*admin.RemoveAgentAccessResponse, error) {
	if err := s.role.agent.Remove(r.Who); err != nil {
		return nil, membership.LoginError(err)
	}
	return new(admin.RemoveAgentAccessResponse), nil
}

// LogOutAgent deletes the agent's identities.
func (s *agentAdmin) LogOutAgent(_ context.Context, _ *admin.LogOutAgentRequest) (*admin.LogOutAgentResponse, error) {
	return s.role.logOut()
}
