// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"bytes"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

const root = "root"

// caller is who sent a command, and the auth revision at which a member saw that.
type caller struct {
	local    bool // the administrator on the socket, or the daemon
	name     string
	revision uint64
	issuer   string // the outside CA of its certificate
}

type user struct {
	roles []string // sorted
	hash  string
}

// rules are the users and roles at one point. They are immutable.
type rules struct {
	enabled  bool
	revision uint64
	users    map[string]user
	roles    map[string][]*authpb.Permission
}

// as returns a user who was identified under these rules.
func (r *rules) as(name string) caller { return caller{name: name, revision: r.revision} }

func (r *rules) hasRole(name, role string) bool { return slices.Contains(r.users[name].roles, role) }

func (r *rules) mayAdminister(who caller) error {
	_, known := r.users[who.name]
	switch {
	case !r.enabled || who.local || r.hasRole(who.name, root):
		return nil
	case !known:
		return rpctypes.ErrGRPCUserNotFound
	}
	return rpctypes.ErrGRPCPermissionDenied
}

func (r *rules) mayRead(who caller, s span) error  { return r.may(who, s, authpb.Permission_READ) }
func (r *rules) mayWrite(who caller, s span) error { return r.may(who, s, authpb.Permission_WRITE) }

func (r *rules) mayReadAll(name string, keys [][]byte) error {
	for _, key := range keys {
		if err := r.mayRead(r.as(name), span{key: key}); err != nil {
			return err
		}
	}
	return nil
}

func (r *rules) may(who caller, s span, access authpb.Permission_Type) error {
	switch {
	case !r.enabled || who.local:
		return nil
	case who.revision == 0:
		return rpctypes.ErrGRPCUserEmpty
	case who.revision < r.revision:
		return rpctypes.ErrGRPCAuthOldRevision
	case r.hasRole(who.name, root):
		return nil
	}
	var granted []span
	for _, role := range r.users[who.name].roles {
		for _, p := range r.roles[role] {
			if p.PermType == access || p.PermType == authpb.Permission_READWRITE {
				granted = append(granted, span{p.Key, p.RangeEnd})
			}
		}
	}
	for next := s.key; ; { // the first key that is not known to be granted
		i := slices.IndexFunc(granted, func(g span) bool { return g.contains(next) })
		if i < 0 {
			return rpctypes.ErrGRPCPermissionDenied
		}
		next = granted[i].end
		if len(next) == 0 {
			next = append(slices.Clone(granted[i].key), 0)
		}
		if granted[i].open() || !s.contains(next) {
			return nil
		}
	}
}

// change returns the rules after a request of the Auth service.
func (r *rules) change(request proto.Message) (*rules, error) {
	next := &rules{r.enabled, r.revision + 1, maps.Clone(r.users), maps.Clone(r.roles)}
	switch q := request.(type) {
	case *pb.AuthEnableRequest:
		if _, known := r.users[root]; !known {
			return r, rpctypes.ErrGRPCRootUserNotExist
		}
		if !r.hasRole(root, root) {
			return r, rpctypes.ErrGRPCRootRoleNotExist
		}
		next.enabled, next.revision = true, r.revision
		return next, nil
	case *pb.AuthDisableRequest:
		next.enabled = false
		if !r.enabled {
			return r, nil
		}
		return next, nil
	case *pb.AuthUserGrantRoleRequest:
		if r.hasRole(q.User, q.Role) {
			return r, nil
		}
	}
	err := next.changeUser(request)
	if err == nil {
		err = next.changeRole(request)
	}
	if err != nil {
		return r, err
	}
	return next, nil
}

func (r *rules) changeUser(request proto.Message) error {
	switch q := request.(type) {
	case *pb.AuthUserAddRequest:
		if _, known := r.users[q.Name]; known {
			return rpctypes.ErrGRPCUserAlreadyExist
		}
		r.users[q.Name] = user{hash: q.HashedPassword}
	case *pb.AuthUserDeleteRequest:
		if r.enabled && q.Name == root {
			return rpctypes.ErrGRPCInvalidAuthMgmt
		}
		defer delete(r.users, q.Name)
		return r.editUser(q.Name, func(*user) error { return nil })
	case *pb.AuthUserChangePasswordRequest:
		return r.editUser(q.Name, func(u *user) error {
			u.hash = q.HashedPassword
			return nil
		})
	case *pb.AuthUserGrantRoleRequest:
		return r.editUser(q.User, func(u *user) error {
			if _, known := r.roles[q.Role]; !known && q.Role != root {
				return rpctypes.ErrGRPCRoleNotFound
			}
			u.roles = slices.Sorted(slices.Values(append(slices.Clone(u.roles), q.Role)))
			return nil
		})
	case *pb.AuthUserRevokeRoleRequest:
		if r.enabled && q.Name == root && q.Role == root {
			return rpctypes.ErrGRPCInvalidAuthMgmt
		}
		return r.revoke(q.Name, q.Role)
	}
	return nil
}

func (r *rules) editUser(name string, edit func(*user) error) error {
	u, known := r.users[name]
	if !known {
		return rpctypes.ErrGRPCUserNotFound
	}
	err := edit(&u)
	r.users[name] = u
	return err
}

func (r *rules) revoke(name, role string) error {
	return r.editUser(name, func(u *user) error {
		i := slices.Index(u.roles, role)
		if i < 0 {
			return rpctypes.ErrGRPCRoleNotGranted
		}
		u.roles = slices.Concat(u.roles[:i], u.roles[i+1:])
		return nil
	})
}

func (r *rules) changeRole(request proto.Message) error {
	switch q := request.(type) {
	case *pb.AuthRoleAddRequest:
		if _, known := r.roles[q.Name]; known {
			return rpctypes.ErrGRPCRoleAlreadyExist
		}
		r.roles[q.Name] = nil
	case *pb.AuthRoleDeleteRequest:
		if r.enabled && q.Role == root {
			return rpctypes.ErrGRPCInvalidAuthMgmt
		}
		if _, known := r.roles[q.Role]; !known {
			return rpctypes.ErrGRPCRoleNotFound
		}
		delete(r.roles, q.Role)
		for name := range r.users {
			_ = r.revoke(name, q.Role) // most users do not have it
		}
	case *pb.AuthRoleGrantPermissionRequest:
		s := span{q.Perm.Key, q.Perm.RangeEnd}
		if !s.contains(s.key) {
			return rpctypes.ErrGRPCInvalidAuthMgmt
		}
		return r.setPermission(q.Name, s, q.Perm)
	case *pb.AuthRoleRevokePermissionRequest:
		return r.setPermission(q.Role, span{q.Key, q.RangeEnd}, nil)
	}
	return nil
}

// setPermission replaces a role's permission for a span; nil removes it.
func (r *rules) setPermission(role string, s span, p *authpb.Permission) error {
	all, known := r.roles[role]
	all = slices.Clone(all)
	i := slices.IndexFunc(all, func(p *authpb.Permission) bool { return bytes.Equal(p.Key, s.key) && bytes.Equal(p.RangeEnd, s.end) })
	switch {
	case !known:
		return rpctypes.ErrGRPCRoleNotFound
	case p == nil && i < 0:
		return rpctypes.ErrGRPCPermissionNotGranted
	case p == nil:
		all = slices.Delete(all, i, i+1)
	case i < 0:
		all = append(all, p)
		slices.SortStableFunc(all, func(a, b *authpb.Permission) int { return bytes.Compare(a.Key, b.Key) })
	default:
		all[i] = p
	}
	r.roles[role] = all
	return nil
}
