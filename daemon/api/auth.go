// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
)

// authServer is etcd's Auth service. Changes of users and roles are checked
// when they are applied. Queries read this member's state after a sync.
type authServer struct {
	*replica
	passwords *auth.Passwords
}

func (s *authServer) describe(d *description) {
	unary(d, "AuthEnable", logged(d.log, proposeAuth[*pb.AuthEnableRequest](s)))
	unary(d, "AuthDisable", logged(d.log, proposeAuth[*pb.AuthDisableRequest](s)))
	unary(d, "AuthStatus", s.authStatus)
	unary(d, "Authenticate", s.authenticate)
	unary(d, "UserAdd", logged(d.log, s.userAdd))
	unary(d, "UserGet", s.userGet)
	unary(d, "UserList", s.userList)
	unary(d, "UserDelete", logged(d.log, proposeAuth[*pb.AuthUserDeleteRequest](s)))
	unary(d, "UserChangePassword", logged(d.log, s.userChangePassword))
	unary(d, "UserGrantRole", logged(d.log, proposeAuth[*pb.AuthUserGrantRoleRequest](s)))
	unary(d, "UserRevokeRole", logged(d.log, proposeAuth[*pb.AuthUserRevokeRoleRequest](s)))
	unary(d, "RoleAdd", logged(d.log, proposeAuth[*pb.AuthRoleAddRequest](s)))
	unary(d, "RoleGet", s.roleGet)
	unary(d, "RoleList", s.roleList)
	unary(d, "RoleDelete", logged(d.log, proposeAuth[*pb.AuthRoleDeleteRequest](s)))
	unary(d, "RoleGrantPermission", logged(d.log, proposeAuth[*pb.AuthRoleGrantPermissionRequest](s)))
	unary(d, "RoleRevokePermission", logged(d.log, proposeAuth[*pb.AuthRoleRevokePermissionRequest](s)))
}

// proposeAuth returns a handler that proposes the request unchanged. Its
// response is only a header.
func proposeAuth[P proto.Message](s *authServer) handler[P] {
	return func(ctx context.Context, c call, r P) (any, error) {
		id, err := c.commandAdmin(ctx)
		if err != nil {
			return nil, err
		}
		return s.write(ctx, c, state.AuthCommand(id, r))
	}
}

// authenticate issues a token for a password. Checking the password may wait
// for other checks, so the deadline starts after it. If the rules change
// meanwhile, authenticate starts again; the result of a successful check is
// cached.
func (s *authServer) authenticate(ctx context.Context, c call, r *pb.AuthenticateRequest) (any, error) {
	if err := s.sync(ctx, c.start); err != nil {
		return nil, err
	}
	for {
		rules := s.machine.Rules()
		if err := s.checkPassword(ctx, rules, r); err != nil {
			return nil, err
		}
		if jwt := c.authorizer.jwt; jwt != nil {
			token, err := jwt.Token(r.Name, rules.Revision)
			if err != nil {
				return nil, err
			}
			return &pb.AuthenticateResponse{Header: s.encode.Header(s.revision()), Token: token}, nil
		}
		letters, digest := auth.NewToken()
		reply, err := s.propose(ctx, c.restarted(), state.AuthenticateCommand(r.Name, rules.Revision, digest))
		if errors.Is(err, auth.ErrOldRevision) {
			continue
		}
		if err != nil {
			return nil, err
		}
		index, err := state.TokenIndex(reply)
		if err != nil {
			return nil, err
		}
		return &pb.AuthenticateResponse{Header: s.encode.Header(reply.Revision), Token: auth.TokenText(letters, index)}, nil
	}
}

func (s *authServer) checkPassword(ctx context.Context, rules *auth.Rules, r *pb.AuthenticateRequest) error {
	if !rules.Enabled {
		return auth.ErrNotEnabled
	}
	u, known := rules.User(r.Name)
	if !known {
		return auth.ErrFailed
	}
	if u.NoPassword {
		return auth.ErrNoPassword
	}
	return s.passwords.Check(ctx, u.Name, u.Hash, r.Password)
}

// hashPassword replaces a password by its hash, if the caller may set
// passwords.
func (s *authServer) hashPassword(ctx context.Context, c call, password, hashed *string) error {
	if _, err := c.requireAdmin(ctx); err != nil {
		return err
	}
	hash, err := s.passwords.Hash(ctx, *password)
	if err != nil {
		return err
	}
	*password, *hashed = "", base64.StdEncoding.EncodeToString(hash)
	return nil
}

// readRules returns the caller's identity and the current rules, after a sync.
func (s *authServer) readRules(ctx context.Context, c call) (state.Identity, *auth.Rules, error) {
	id, err := s.reader(ctx, c, false)
	return id, c.rules, err
}

// authStatus serves every caller, as in etcd.
func (s *authServer) authStatus(ctx context.Context, c call, _ *pb.AuthStatusRequest) (any, error) {
	c.nameLocalUser(ctx)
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
func (s *authServer) userAdd(ctx context.Context, c call, r *pb.AuthUserAddRequest) (any, error) {
	r = proto.CloneOf(r) // a repetition needs the password
	if r.GetOptions().GetNoPassword() {
		r.Password, r.HashedPassword = "", ""
	} else if err := s.hashPassword(ctx, c, &r.Password, &r.HashedPassword); err != nil {
		return nil, err
	}
	return proposeAuth[*pb.AuthUserAddRequest](s)(ctx, c, r)
}

// userChangePassword accepts a hash from the client if there is no password.
func (s *authServer) userChangePassword(ctx context.Context, c call, r *pb.AuthUserChangePasswordRequest) (any, error) {
	if r.Password != "" {
		if err := s.hashPassword(ctx, c, &r.Password, &r.HashedPassword); err != nil {
			return nil, err
		}
	}
	return proposeAuth[*pb.AuthUserChangePasswordRequest](s)(ctx, c, r)
}

// userGet serves administrators, and users about themselves.
func (s *authServer) userGet(ctx context.Context, c call, r *pb.AuthUserGetRequest) (any, error) {
	id, rules, err := s.readRules(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := c.checkAdmin(); err != nil && r.Name != id.Name {
		return nil, err
	}
	u, known := rules.User(r.Name)
	if !known {
		return nil, auth.ErrUserNotFound
	}
	return &pb.AuthUserGetResponse{Header: s.encode.Header(s.revision()), Roles: u.Roles}, nil
}

func (s *authServer) userList(ctx context.Context, c call, _ *pb.AuthUserListRequest) (any, error) {
	_, rules, err := s.readRules(ctx, c)
	if err := cmp.Or(err, c.checkAdmin()); err != nil {
		return nil, err
	}
	return &pb.AuthUserListResponse{Header: s.encode.Header(s.revision()), Users: rules.Users()}, nil
}

// roleGet serves administrators, and users about their own roles.
func (s *authServer) roleGet(ctx context.Context, c call, r *pb.AuthRoleGetRequest) (any, error) {
	id, rules, err := s.readRules(ctx, c)
	if err != nil {
		return nil, err
	}
	if err := c.checkAdmin(); err != nil && !rules.HasRole(id.Name, r.Role) {
		return nil, err
	}
	role, known := rules.Role(r.Role)
	if !known {
		return nil, auth.ErrRoleNotFound
	}
	response := &pb.AuthRoleGetResponse{Header: s.encode.Header(s.revision())}
	for _, p := range role.Permissions {
		response.Perm = append(response.Perm, &authpb.Permission{PermType: p.Type, Key: p.Key, RangeEnd: p.End})
	}
	return response, nil
}

func (s *authServer) roleList(ctx context.Context, c call, _ *pb.AuthRoleListRequest) (any, error) {
	_, rules, err := s.readRules(ctx, c)
	if err := cmp.Or(err, c.checkAdmin()); err != nil {
		return nil, err
	}
	return &pb.AuthRoleListResponse{Header: s.encode.Header(s.revision()), Roles: rules.Roles()}, nil
}
