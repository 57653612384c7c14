// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// passwordUser logs in with a password. Members hash only its first one, because that
// takes long; clients set the others as hashes of the lowest cost.
const passwordUser = "carol"

var (
	passwords = []string{"one", "two"}
	hashes    = []string{
		base64.StdEncoding.EncodeToString([]byte("$2a$04$E5U2wd/vvn0qZBEPSQjGy.vzVA5yL/Uu.GpmQfX11ZQBk5MwCDHg2")),
		base64.StdEncoding.EncodeToString([]byte("$2a$04$QxEKlkVUTzIhdb0HkbloQ.6JUbqlZTPsr88oaaIWjvXSpabkJSPNm")),
	}
	roles = []string{"red", "green", "blue"}
)

// staleIdentity reports whether a request has met a change of the rules.
func staleIdentity(err error) bool {
	return is(err, rpctypes.ErrGRPCAuthOldRevision, rpctypes.ErrGRPCUserEmpty)
}

// authMethod returns the method of the Auth service that takes a request, and an empty
// response.
func authMethod(request proto.Message) (string, response) {
	name := request.ProtoReflect().Descriptor().FullName()
	method := strings.TrimSuffix(string(name.Name()), "Request")
	if strings.HasPrefix(method, "AuthUser") || strings.HasPrefix(method, "AuthRole") {
		method = strings.TrimPrefix(method, "Auth")
	}
	t, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName(strings.TrimSuffix(string(name), "Request") + "Response"))
	if err != nil {
		panic(err)
	}
	return "/etcdserverpb.Auth/" + method, t.New().Interface().(response)
}

func (c *client) administer(request proto.Message) error {
	method, out := authMethod(request)
	return c.write(method, proto.Clone(request), out)
}

func addUser(name string) proto.Message {
	return &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}}
}

func (c *client) permission() *authpb.Permission {
	s := pick(c.Rand, c.span(), c.span(), span{[]byte("a"), []byte("c")}, span{[]byte("c"), []byte{0}})
	return &authpb.Permission{Key: s.key, RangeEnd: s.end, PermType: authpb.Permission_Type(min(c.IntN(4), 2))}
}

// granted returns the permissions of the client's user.
func (c *client) granted() (all []*authpb.Permission) {
	now := c.now().rules
	for _, role := range now.users[c.user].roles {
		all = append(all, now.roles[role]...)
	}
	return all
}

func (c *client) prepareUsers() {
	steps := []proto.Message{addUser(root), &pb.AuthUserGrantRoleRequest{User: root, Role: root}}
	for _, role := range roles {
		steps = append(steps, &pb.AuthRoleAddRequest{Name: role})
		for range 3 {
			steps = append(steps, &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: c.permission()})
		}
	}
	for i, name := range users[1:] {
		steps = append(steps, addUser(name), &pb.AuthUserGrantRoleRequest{User: name, Role: roles[i]}, &pb.AuthUserGrantRoleRequest{User: name, Role: roles[2]})
	}
	if c.w.profile.passwords {
		steps = append(steps, &pb.AuthUserAddRequest{Name: passwordUser, Password: "first"},
			&pb.AuthUserChangePasswordRequest{Name: passwordUser, HashedPassword: hashes[0]}, &pb.AuthUserGrantRoleRequest{User: passwordUser, Role: roles[0]})
	}
	for _, r := range append(steps, new(pb.AuthEnableRequest)) {
		c.insist(func(c *client) error { return c.administer(r) })
	}
}

// changeRules never takes root's rights, and enables authentication only if the profile
// has it.
func (c *client) changeRules() {
	name, role, now := pick(c.Rand, users[1:]...), pick(c.Rand, roles...), c.now().rules
	old := c.permission()
	if granted := now.roles[role]; len(granted) > 0 {
		old = pick(c.Rand, granted...)
	}
	grant := &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: c.permission()}
	r := pick[proto.Message](c.Rand, grant, grant, addUser(name), &pb.AuthRoleAddRequest{Name: role},
		&pb.AuthUserGrantRoleRequest{User: name, Role: role}, &pb.AuthUserGrantRoleRequest{User: name, Role: role},
		&pb.AuthUserRevokeRoleRequest{Name: name, Role: pick(c.Rand, role, root)},
		&pb.AuthRoleRevokePermissionRequest{Role: role, Key: old.Key, RangeEnd: old.RangeEnd})
	switch auth := c.w.profile.auth; {
	case c.chance(6):
		r = pick[proto.Message](c.Rand, &pb.AuthUserDeleteRequest{Name: name}, &pb.AuthRoleDeleteRequest{Role: role},
			&pb.AuthUserGrantRoleRequest{User: name, Role: root}, new(pb.AuthDisableRequest))
	case auth && !now.enabled && c.chance(40):
		r = new(pb.AuthEnableRequest)
	}
	if !now.enabled || c.chance(85) {
		c = c.asRoot()
	} else {
		user := *c
		c, user.mayFail = &user, true // if authentication is disabled meanwhile, the refusal is not etcd's
	}
	_ = c.administer(r) // checked
}

func (c *client) readRules() error {
	return c.asRoot().query(pick(c.Rand, ruleQueries()...))
}

func ruleQueries() []proto.Message {
	all := []proto.Message{new(pb.AuthStatusRequest), new(pb.AuthUserListRequest), new(pb.AuthRoleListRequest)}
	for _, name := range users {
		all = append(all, &pb.AuthUserGetRequest{Name: name})
	}
	for _, role := range roles {
		all = append(all, &pb.AuthRoleGetRequest{Role: role})
	}
	return all
}

// query reads users or roles as root.
func (c *client) query(request proto.Message) error {
	method, got := authMethod(request)
	w, k := c.w, c.newCall(method, request)
	if err := c.invoke(k, got); err != nil {
		c.checkVerdict(k, err, k.from, func(at int) error { _, err := w.points[at].rules.query(request); return err })
		return err
	}
	w.verify(ruleResponse, k, func() string {
		return unless(w.rulesSince(k.from, func(r *rules) bool {
			want, err := r.query(request)
			return err == nil && differ(got, want) == ""
		}), "gets {%s}, which the rules did not have", text(got))
	})
	return nil
}

func (r *rules) query(request proto.Message) (proto.Message, error) {
	switch q := request.(type) {
	case *pb.AuthUserListRequest:
		return &pb.AuthUserListResponse{Users: slices.Sorted(maps.Keys(r.users))}, nil
	case *pb.AuthRoleListRequest:
		return &pb.AuthRoleListResponse{Roles: slices.Sorted(maps.Keys(r.roles))}, nil
	case *pb.AuthUserGetRequest:
		if u, known := r.users[q.Name]; known {
			return &pb.AuthUserGetResponse{Roles: u.roles}, nil
		}
		return nil, rpctypes.ErrGRPCUserNotFound
	case *pb.AuthRoleGetRequest:
		if granted, known := r.roles[q.Role]; known {
			return &pb.AuthRoleGetResponse{Perm: granted}, nil
		}
		return nil, rpctypes.ErrGRPCRoleNotFound
	}
	return &pb.AuthStatusResponse{Enabled: r.enabled, AuthRevision: r.revision}, nil
}

// login gets a token and uses it on any member, also after its password has changed.
func (c *client) login() {
	w, n, out := c.w, slices.Index(hashes, c.now().rules.users[passwordUser].hash), new(pb.AuthenticateResponse)
	if n < 0 {
		return
	}
	if c.chance(20) {
		n = c.IntN(len(passwords))
	}
	k := c.newCall(pb.Auth_Authenticate_FullMethodName, &pb.AuthenticateRequest{Name: passwordUser, Password: passwords[n]})
	refusal := func(at int) error {
		switch r := w.points[at].rules; {
		case !r.enabled:
			return rpctypes.ErrGRPCAuthNotEnabled
		case r.users[passwordUser].hash != hashes[n]:
			return rpctypes.ErrGRPCAuthFailed
		}
		return nil
	}
	if err := c.invoke(k, out); err != nil {
		c.checkVerdict(k, err, k.from, refusal)
		return
	}
	w.verify(rulePermission, k, func() string {
		return unless(w.since(k.from, func(at int) bool { return refusal(at) == nil }), "succeeds")
	})
	w.locked(func() { w.tokens = append(w.tokens, out.Token) })
	holder := c.withToken(pick(c.Rand, w.targets...), out.Token)
	holder.getKey()
	holder.delete()
	if c.chance(30) {
		c.withToken(holder.target, out.Token).spawn(pick(c.Rand, (*client).watchBriefly, (*client).renewLeases))
	}
}

func (c *client) withToken(t *target, token string) *client {
	f := c.fork().on(t, root)
	f.user, f.token = passwordUser, token
	return f
}

// changePassword revokes the tokens that exist, and tries one on each target: at once,
// and when a member that lags may have caught up.
func (c *client) changePassword() {
	var old []string
	c.w.locked(func() { old, c.w.tokens = c.w.tokens, nil })
	if len(old) == 0 ||
		c.asRoot().administer(&pb.AuthUserChangePasswordRequest{Name: passwordUser, HashedPassword: pick(c.Rand, hashes...)}) != nil {
		return
	}
	for _, t := range c.w.targets {
		c.withToken(t, old[0]).spawn(func(c *client) {
			c.useRevokedToken()
			if c.sleep(c.upTo(time.Second)) {
				c.useRevokedToken()
			}
		})
	}
}

func (c *client) useRevokedToken() {
	w, k := c.w, c.newCall(pb.KV_Range_FullMethodName, &pb.RangeRequest{Key: c.key()})
	if err := c.invoke(k, new(pb.RangeResponse)); is(err, rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCAuthOldRevision) {
		w.config.Reach(reachToken)
	} else if err == nil || is(err, rpctypes.ErrGRPCPermissionDenied) {
		w.verify(rulePermission, k, func() string {
			if w.rulesSince(k.from, func(r *rules) bool { return !r.enabled }) {
				return ""
			}
			return fmt.Sprintf("ends with %v, although its token is from before a change of the password", err)
		})
	}
}
