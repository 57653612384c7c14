// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
)

const loginName, loginPassword = "login", "a password"

// team names a user and its role.
func team(i int) string { return fmt.Sprint("team-", i) }

// errorOf discards a response that has only a header.
func errorOf[T any](_ T, err error) error { return err }

// addUser adds a user with a role of the same name.
func (t *target) addUser(ctx context.Context, name, password string) error {
	return errors.Join(
		errorOf(t.auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name})),
		errorOf(t.auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: password, Options: &authpb.UserAddOptions{NoPassword: password == ""}})),
		errorOf(t.auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name})))
}

func (t *target) permit(ctx context.Context, role, key string) error {
	return errorOf(t.auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte(key)}}))
}

func loadUsers(ctx context.Context, t *target) error {
	return forEach(t.size, func(i int) error {
		return errors.Join(t.addUser(ctx, team(i), ""), t.permit(ctx, team(i), fleetKey(i)))
	})
}

func getUser(ctx context.Context, t *target) error {
	user, err := t.auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: team(rand.IntN(t.size))})
	if err := expect(err, "roles", len(user.GetRoles()), 1); err != nil {
		return err
	}
	role, err := t.auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: user.Roles[0]})
	return expect(err, "permissions", len(role.GetPerm()), 1)
}

func listUsers(ctx context.Context, t *target) error {
	users, err := t.auth.UserList(ctx, &pb.AuthUserListRequest{})
	roles, err2 := t.auth.RoleList(ctx, &pb.AuthRoleListRequest{})
	return expect(errors.Join(err, err2), "users and roles", len(users.GetUsers())+len(roles.GetRoles()), 2*t.size)
}

func addAndDeleteUser(ctx context.Context, t *target) error {
	return errors.Join(t.addUser(ctx, "extra", ""),
		errorOf(t.auth.UserDelete(ctx, &pb.AuthUserDeleteRequest{Name: "extra"})),
		errorOf(t.auth.RoleDelete(ctx, &pb.AuthRoleDeleteRequest{Role: "extra"})))
}

func grantAndRevokePermission(ctx context.Context, t *target) error {
	role := team(rand.IntN(t.size))
	return errors.Join(t.permit(ctx, role, scratch),
		errorOf(t.auth.RoleRevokePermission(ctx, &pb.AuthRoleRevokePermissionRequest{Role: role, Key: []byte(scratch)})))
}

func loadLogins(ctx context.Context, t *target) error {
	return errors.Join(
		t.putAll(ctx, t.size, 90, fleetKey),
		t.addUser(ctx, benchName, ""),
		t.addUser(ctx, loginName, loginPassword),
		forEach(t.size, func(i int) error { return t.permit(ctx, loginName, fleetKey(i)) }),
		errorOf(t.auth.AuthEnable(ctx, &pb.AuthEnableRequest{})),
		authenticate(ctx, t))
}

func authenticate(ctx context.Context, t *target) error {
	r, err := t.auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: loginName, Password: loginPassword})
	t.token = r.GetToken()
	return confirm(err, "the response has a token", t.token != "")
}

func withToken(do step) step {
	return func(ctx context.Context, t *target) error {
		return do(metadata.AppendToOutgoingContext(ctx, "token", t.token), t)
	}
}

// writeAccess writes two access files, which differ in the permission of every team.
func writeAccess(_ context.Context, t *target) (err error) {
	for _, allow := range []string{"read", "readwrite"} {
		text := []byte("roles:\n")
		for i := range t.size {
			text = fmt.Appendf(text, "  %s: {permissions: [{allow: %s, key: %s}]}\n", team(i), allow, fleetKey(i))
		}
		err = errors.Join(err, writeFile(t.member.dir, allow+".yaml", string(text)))
	}
	return err
}

func applyAccess(name string) step {
	return ctl(all, "changed role", "access apply $DIR/"+name+".yaml")
}
