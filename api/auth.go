// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/state"
)

const authService = "etcdserverpb.Auth"

// auth describes etcd's Auth service. Changes of users and roles are checked
// when they are applied. Queries read this member's state after a sync.
func (s *Server) auth() *grpc.ServiceDesc {
	return &grpc.ServiceDesc{
		ServiceName: authService,
		Methods: []grpc.MethodDesc{
			unary(s, authService, "AuthEnable", logged(s, proposeAuth[*pb.AuthEnableRequest](s))),
			unary(s, authService, "AuthDisable", logged(s, proposeAuth[*pb.AuthDisableRequest](s))),
			unary(s, authService, "AuthStatus", s.authStatus),
			unary(s, authService, "Authenticate", s.authenticate),
			unary(s, authService, "UserAdd", logged(s, s.userAdd)),
			unary(s, authService, "UserGet", s.userGet),
			unary(s, authService, "UserList", s.userList),
			unary(s, authService, "UserDelete", logged(s, proposeAuth[*pb.AuthUserDeleteRequest](s))),
			unary(s, authService, "UserChangePassword", logged(s, s.userChangePassword)),
			unary(s, authService, "UserGrantRole", logged(s, proposeAuth[*pb.AuthUserGrantRoleRequest](s))),
			unary(s, authService, "UserRevokeRole", logged(s, proposeAuth[*pb.AuthUserRevokeRoleRequest](s))),
			unary(s, authService, "RoleAdd", logged(s, proposeAuth[*pb.AuthRoleAddRequest](s))),
			unary(s, authService, "RoleGet", s.roleGet),
			unary(s, authService, "RoleList", s.roleList),
			unary(s, authService, "RoleDelete", logged(s, proposeAuth[*pb.AuthRoleDeleteRequest](s))),
			unary(s, authService, "RoleGrantPermission", logged(s, proposeAuth[*pb.AuthRoleGrantPermissionRequest](s))),
			unary(s, authService, "RoleRevokePermission", logged(s, proposeAuth[*pb.AuthRoleRevokePermissionRequest](s))),
		},
	}
}

// proposeAuth returns a handler that proposes the request unchanged. Its
// response is only a header.
func proposeAuth[P proto.Message](s *Server) func(context.Context, call, P) (any, error) {
	return func(ctx context.Context, c call, r P) (any, error) {
		if s.rootOnly.Load() { // the state does not know this member's settings
			if err := s.confirmAdmin(ctx, c, s.deadlines.waitError); err != nil {
				return nil, err
			}
		}
		id, err := s.identify(ctx, c.caller)
		if err != nil {
			return nil, err
		}
		return s.write(ctx, c, state.AuthCommand(id, r))
	}
}

// readRules returns the caller's identity and the current rules, after a sync.
func (s *Server) readRules(ctx context.Context, c call) (state.Identity, *auth.Rules, error) {
	if err := s.sync(ctx, c.start); err != nil {
		return state.Identity{}, nil, err
	}
	id, err := s.identify(ctx, c.caller)
	return id, s.config.Machine.Rules(), err
}

// authStatus answers every caller, as in etcd.
func (s *Server) authStatus(ctx context.Context, c call, _ *pb.AuthStatusRequest) (any, error) {
	_, rules, err := s.readRules(ctx, c)
	if err != nil {
		return nil, err
	}
	return &pb.AuthStatusResponse{
		Header: s.encode.Header(s.revision()), Enabled: rules.Enabled, AuthRevision: rules.Revision,
	}, nil
}

// userAdd hashes the password before the proposal: hashing is random and slow.
// It checks the permission first, and ignores a hash from the client, as etcd
// does. If the user is to have no password, it drops one that was sent, so that
// the log does not keep it.
func (s *Server) userAdd(ctx context.Context, c call, r *pb.AuthUserAddRequest) (any, error) {
	if r.GetOptions().GetNoPassword() {
		r.Password, r.HashedPassword = "", ""
	} else if err := s.hashPassword(ctx, c, &r.Password, &r.HashedPassword); err != nil {
		return nil, err
	}
	return proposeAuth[*pb.AuthUserAddRequest](s)(ctx, c, r)
}

// userChangePassword accepts a hash from the client if there is no password.
func (s *Server) userChangePassword(ctx context.Context, c call, r *pb.AuthUserChangePasswordRequest) (any, error) {
	if r.Password != "" {
		if err := s.hashPassword(ctx, c, &r.Password, &r.HashedPassword); err != nil {
			return nil, err
		}
	}
	return proposeAuth[*pb.AuthUserChangePasswordRequest](s)(ctx, c, r)
}

// userGet answers administrators, and users about themselves.
func (s *Server) userGet(ctx context.Context, c call, r *pb.AuthUserGetRequest) (any, error) {
	id, rules, err := s.readRules(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := s.checkAdmin(rules, id); err != nil && r.Name != id.Name {
		return nil, err
	}
	u, known := rules.User(r.Name)
	if !known {
		return nil, auth.ErrUserNotFound
	}
	return &pb.AuthUserGetResponse{Header: s.encode.Header(s.revision()), Roles: u.Roles}, nil
}

func (s *Server) userList(ctx context.Context, c call, _ *pb.AuthUserListRequest) (any, error) {
	id, rules, err := s.readRules(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := s.checkAdmin(rules, id); err != nil {
		return nil, err
	}
	return &pb.AuthUserListResponse{Header: s.encode.Header(s.revision()), Users: rules.Users()}, nil
}

// roleGet answers administrators, and users about their own roles.
func (s *Server) roleGet(ctx context.Context, c call, r *pb.AuthRoleGetRequest) (any, error) {
	id, rules, err := s.readRules(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := s.checkAdmin(rules, id); err != nil && !rules.HasRole(id.Name, r.Role) {
		return nil, err
	}
	role, known := rules.Role(r.Role)
	if !known {
		return nil, auth.ErrRoleNotFound
	}
	reply := &pb.AuthRoleGetResponse{Header: s.encode.Header(s.revision())}
	for _, p := range role.Permissions {
		reply.Perm = append(reply.Perm, &authpb.Permission{PermType: p.Type, Key: p.Key, RangeEnd: p.End})
	}
	return reply, nil
}

func (s *Server) roleList(ctx context.Context, c call, _ *pb.AuthRoleListRequest) (any, error) {
	id, rules, err := s.readRules(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := s.checkAdmin(rules, id); err != nil {
		return nil, err
	}
	return &pb.AuthRoleListResponse{Header: s.encode.Header(s.revision()), Roles: rules.Roles()}, nil
}
