// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"bytes"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/cleatd/cleat/internal/keyrange"
)

// Writer receives the records of a change. [Load] reads them.
type Writer interface {
	Set(key, value []byte)
	Delete(key []byte)
}

// A change fails without writing anything, or returns new rules. The old rules
// stay unchanged, and may be read meanwhile. Two changes must not run concurrently.

// Loss says which users may have lost a permission by a change. The zero value means all of
// them, so a change that does not set it causes needless checks, and never omits one.
type Loss struct {
	None bool
	User string // if set, only this user
	Role string // if set, only the users that had this role before the change
}

var noLoss = Loss{None: true}

// next returns a copy with the next revision and writes the revision.
func (r *Rules) next(w Writer, enabled bool, loss Loss) *Rules {
	n := &Rules{Enabled: enabled, Revision: r.Revision + 1, Limits: r.Limits, Loss: loss, users: r.users, roles: r.roles}
	w.Set(configKey, encodeConfig(n))
	return n
}

func (r *Rules) withUser(w Writer, u User, loss Loss) *Rules {
	n := r.next(w, r.Enabled, loss)
	n.users = r.users.clone()
	n.users.ReplaceOrInsert(u.Name, u)
	w.Set(userKey(u.Name), encodeUser(u))
	return n
}

func (r *Rules) withRole(w Writer, role Role, loss Loss) *Rules {
	n := r.next(w, r.Enabled, loss)
	n.roles = r.roles.clone()
	n.roles.ReplaceOrInsert(role.Name, role)
	w.Set(roleKey(role.Name), encodeRole(role))
	return n
}

// Enable enables authentication and does not raise the revision. It fails with
// ErrRootUserNotExist or ErrRootRoleNotExist.
func (r *Rules) Enable(w Writer) (*Rules, error) {
	if r.Enabled {
		return r, nil
	}
	if !r.users.Has(rootName) {
		return nil, ErrRootUserNotExist
	}
	if !r.HasRole(rootName, rootName) {
		return nil, ErrRootRoleNotExist
	}
	n := &Rules{Enabled: true, Revision: r.Revision, Limits: r.Limits, users: r.users, roles: r.roles}
	w.Set(configKey, encodeConfig(n))
	return n, nil
}

// Disable disables authentication; users and roles are kept.
func (r *Rules) Disable(w Writer) *Rules {
	if !r.Enabled {
		return r
	}
	return r.next(w, false, noLoss)
}

// AddUser fails with ErrUserEmpty or ErrUserExists.
func (r *Rules) AddUser(w Writer, u User) (*Rules, error) {
	if u.Name == "" {
		return nil, ErrUserEmpty
	}
	if r.users.Has(u.Name) {
		return nil, ErrUserExists
	}
	return r.withUser(w, u, noLoss), nil
}

// DeleteUser fails with ErrManagement or ErrUserNotFound.
func (r *Rules) DeleteUser(w Writer, name string) (*Rules, error) {
	if r.Enabled && name == rootName {
		return nil, ErrManagement
	}
	if !r.users.Has(name) {
		return nil, ErrUserNotFound
	}
	n := r.next(w, r.Enabled, Loss{User: name})
	n.users = r.users.clone()
	n.users.Delete(name)
	w.Delete(userKey(name))
	return n, nil
}

// SetPassword fails with ErrUserNotFound. A user without a password keeps none.
func (r *Rules) SetPassword(w Writer, name string, hash []byte) (*Rules, error) {
	u, known := r.users.lookup(name)
	if !known {
		return nil, ErrUserNotFound
	}
	if u.NoPassword {
		hash = nil
	}
	u.Hash = hash
	return r.withUser(w, u, noLoss), nil
}

// GrantRole fails with ErrUserNotFound or ErrRoleNotFound. The role root need
// not exist. Granting a role twice changes nothing.
func (r *Rules) GrantRole(w Writer, user, role string) (*Rules, error) {
	u, known := r.users.lookup(user)
	if !known {
		return nil, ErrUserNotFound
	}
	if !r.roles.Has(role) && role != rootName {
		return nil, ErrRoleNotFound
	}
	at, has := slices.BinarySearch(u.Roles, role)
	if has {
		return r, nil
	}
	u.Roles = slices.Insert(slices.Clone(u.Roles), at, role)
	return r.withUser(w, u, noLoss), nil
}

// RevokeRole fails with ErrManagement, ErrUserNotFound or ErrRoleNotGranted.
func (r *Rules) RevokeRole(w Writer, user, role string) (*Rules, error) {
	if r.Enabled && user == rootName && role == rootName {
		return nil, ErrManagement
	}
	u, known := r.users.lookup(user)
	if !known {
		return nil, ErrUserNotFound
	}
	at, has := slices.BinarySearch(u.Roles, role)
	if !has {
		return nil, ErrRoleNotGranted
	}
	u.Roles = slices.Delete(slices.Clone(u.Roles), at, at+1)
	return r.withUser(w, u, Loss{User: user}), nil
}

// AddRole fails with ErrRoleEmpty or ErrRoleExists.
func (r *Rules) AddRole(w Writer, name string) (*Rules, error) {
	if name == "" {
		return nil, ErrRoleEmpty
	}
	if r.roles.Has(name) {
		return nil, ErrRoleExists
	}
	return r.withRole(w, Role{Name: name}, noLoss), nil
}

// DeleteRole also revokes the role from all users, and deletes its rate. It fails with
// ErrManagement or ErrRoleNotFound.
func (r *Rules) DeleteRole(w Writer, name string) (*Rules, error) {
	if r.Enabled && name == rootName {
		return nil, ErrManagement
	}
	if !r.roles.Has(name) {
		return nil, ErrRoleNotFound
	}
	n := r.next(w, r.Enabled, Loss{Role: name})
	n.roles, n.users = r.roles.clone(), r.users.clone()
	n.roles.Delete(name)
	w.Delete(roleKey(name))
	if _, limited := r.Limits.Rate(name); limited {
		n.Limits = r.Limits.withoutRole(name)
		n.Limits.write(w)
	}
	for _, u := range r.users.all() { // sorted, so that all members write the same
		at, has := slices.BinarySearch(u.Roles, name)
		if !has {
			continue
		}
		u.Roles = slices.Delete(slices.Clone(u.Roles), at, at+1)
		n.users.ReplaceOrInsert(u.Name, u)
		w.Set(userKey(u.Name), encodeUser(u))
	}
	return n, nil
}

// GrantPermission adds a permission to a role. It replaces all permissions with
// the same key and end; etcd may have created several. It fails with
// ErrManagement for an invalid range, or with ErrRoleNotFound.
func (r *Rules) GrantPermission(w Writer, name string, p Permission) (*Rules, error) {
	if !validRange(p) {
		return nil, ErrManagement
	}
	role, known := r.roles.lookup(name)
	if !known {
		return nil, ErrRoleNotFound
	}
	role.Permissions = slices.Clone(role.Permissions)
	at := slices.IndexFunc(role.Permissions, p.sameRange)
	loss := noLoss
	if slices.ContainsFunc(role.Permissions, p.narrows) {
		loss = Loss{Role: name}
	}
	if at >= 0 {
		role.Permissions[at] = p
		others := slices.DeleteFunc(role.Permissions[at+1:], p.sameRange)
		role.Permissions = role.Permissions[:at+1+len(others)]
	} else {
		role.Permissions = append(role.Permissions, p)
		slices.SortStableFunc(role.Permissions, byKey)
	}
	return r.withRole(w, role, loss), nil
}

// RevokePermission removes the permission with exactly this key and end. It
// fails with ErrRoleNotFound or ErrPermissionNotGranted.
func (r *Rules) RevokePermission(w Writer, name string, key, end []byte) (*Rules, error) {
	role, known := r.roles.lookup(name)
	if !known {
		return nil, ErrRoleNotFound
	}
	left := slices.DeleteFunc(slices.Clone(role.Permissions), Permission{Key: key, End: end}.sameRange)
	if len(left) == len(role.Permissions) {
		return nil, ErrPermissionNotGranted
	}
	role.Permissions = left
	return r.withRole(w, role, Loss{Role: name}), nil
}

func validRange(p Permission) bool {
	return len(p.Key) > 0 && !keyrange.Of(p.Key, p.End).Empty()
}

func (p Permission) sameRange(other Permission) bool {
	return bytes.Equal(p.Key, other.Key) && bytes.Equal(p.End, other.End)
}

// narrows reports whether p replaces old and omits a part of it.
func (p Permission) narrows(old Permission) bool {
	return p.sameRange(old) && p.Type != old.Type && p.Type != authpb.Permission_READWRITE
}

func byKey(a, b Permission) int { return bytes.Compare(a.Key, b.Key) }
