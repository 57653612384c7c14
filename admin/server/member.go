// SPDX-License-Identifier: Apache-2.0

package server

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

// Join makes this member join another cluster.
func (s *Server) Join(ctx context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	if s.config.Join == nil {
		return nil, status.Error(codes.Unimplemented, "this member cannot join a cluster")
	}
	reply, err := s.config.Join(ctx, r)
	if _, isStatus := status.FromError(err); isStatus {
		return reply, err
	}
	return nil, statusError(s.log, "Join", err)
}

// LogInAgent makes this member's machine an agent.
func (s *Server) LogInAgent(ctx context.Context, r *admin.LogInAgentRequest) (*admin.LogInAgentResponse, error) {
	if s.config.LogInAgent == nil {
		return nil, status.Error(codes.Unimplemented, "this machine cannot become an agent")
	}
	return s.config.LogInAgent(ctx, r)
}

const notAnAgent = "this machine has a member and is no agent; cleatctl login --agent makes it one"

// RemoveAgentAccess fails, because only agents have such access.
func (s *Server) RemoveAgentAccess(context.Context, *admin.RemoveAgentAccessRequest) (*admin.RemoveAgentAccessResponse, error) {
	return nil, status.Error(codes.FailedPrecondition, notAnAgent)
}

// LogOutAgent fails, because only agents can log out.
func (s *Server) LogOutAgent(context.Context, *admin.LogOutAgentRequest) (*admin.LogOutAgentResponse, error) {
	return nil, status.Error(codes.FailedPrecondition, notAnAgent)
}

// Recover turns this member into a new cluster.
func (s *Server) Recover(ctx context.Context, r *admin.RecoverRequest) (*admin.RecoverResponse, error) {
	if s.config.Recover == nil {
		return nil, status.Error(codes.Unimplemented, "this member cannot be recovered while it runs")
	}
	return s.config.Recover(ctx, r)
}

// Reload makes this member reload its settings and its certificate.
func (s *Server) Reload(ctx context.Context, _ *admin.ReloadRequest) (*admin.ReloadResponse, error) {
	if s.config.Reload == nil {
		return nil, status.Error(codes.Unimplemented, "this member cannot reload its settings")
	}
	return s.config.Reload(ctx)
}

// DeleteKept deletes the data of a former member.
func (s *Server) DeleteKept(_ context.Context, r *admin.DeleteKeptRequest) (*admin.DeleteKeptResponse, error) {
	if s.config.DeleteKept == nil {
		return nil, status.Error(codes.Unimplemented, "this member keeps no data")
	}
	return new(admin.DeleteKeptResponse), s.config.DeleteKept(r.Name)
}
