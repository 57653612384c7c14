// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"encoding/binary"
	"fmt"
	"slices"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/authpb"
)

// Delta changes any number of users and roles, the limits and whether authentication is on, in
// one step. No reader sees a part of it. Each list is sorted by name, and has a name once.
type Delta struct {
	Enabled      bool
	Users        []User // created or replaced; only Name and Roles count
	Roles        []Role // created or replaced
	DeletedUsers []string
	DeletedRoles []string
	Limits       Limits // replace all limits
}

// Check returns ErrUserEmpty, ErrRoleEmpty, ErrLimits or ErrManagement for a delta that is
// invalid whatever the rules are.
func (d Delta) Check() error {
	var users, roles []string
	for _, u := range d.Users {
		if !ascending(u.Roles) {
			return fmt.Errorf("%w: the roles of user %q are not sorted, or one is repeated", ErrManagement, u.Name)
		}
		users = append(users, u.Name)
	}
	for _, role := range d.Roles {
		if slices.ContainsFunc(role.Permissions, Permission.Void) || !slices.IsSortedFunc(role.Permissions, byKey) {
			return fmt.Errorf("%w: the permissions of role %q are not sorted, or one is invalid",
				ErrManagement, role.Name)
		}
		roles = append(roles, role.Name)
	}
	switch {
	case slices.Contains(users, "") || slices.Contains(d.DeletedUsers, ""):
		return ErrUserEmpty
	case slices.Contains(roles, "") || slices.Contains(d.DeletedRoles, ""):
		return ErrRoleEmpty
	case slices.ContainsFunc(slices.Concat(users, roles), func(name string) bool { return !utf8.ValidString(name) }):
		return fmt.Errorf("%w: a name is not UTF-8", ErrManagement) // etcd's API and snapshots could not carry it
	case !disjoint(users, d.DeletedUsers) || !disjoint(roles, d.DeletedRoles):
		return fmt.Errorf("%w: users or roles are not sorted, or one is repeated", ErrManagement)
	}
	return d.Limits.Check()
}

// Void reports whether a permission has an invalid range or an unknown type.
func (p Permission) Void() bool {
	return !validRange(p) || p.Type < authpb.Permission_READ || p.Type > authpb.Permission_READWRITE
}

// Equal reports whether both have the same range and type.
func (p Permission) Equal(other Permission) bool { return p.sameRange(other) && p.Type == other.Type }

// Apply makes all changes of a delta and raises the revision once, or returns r if nothing
// differs. A replaced user keeps its password. A new one has no hash, which no password matches,
// and may get one later. Apply fails like [Delta.Check], like [Rules.Enable] if authentication
// would be on without its root user, with ErrManagement if it would delete the role root then,
// and with ErrRoleNotFound if a user or a rate would name a missing role.
func (r *Rules) Apply(w Writer, d Delta) (*Rules, error) {
	if err := d.Check(); err != nil {
		return nil, err
	}
	d = r.effective(d)
	changes := len(d.Users) + len(d.Roles) + len(d.DeletedUsers) + len(d.DeletedRoles)
	if changes == 0 && d.Enabled == r.Enabled && d.Limits.Equal(r.Limits) {
		return r, nil
	}
	n := &Rules{
		Enabled: d.Enabled, Revision: r.Revision + 1, Limits: d.Limits, Loss: r.lossBy(d),
		users: r.users.clone(), roles: r.roles.clone(),
	}
	for _, name := range d.DeletedUsers {
		n.users.Delete(name)
	}
	for _, name := range d.DeletedRoles {
		n.roles.Delete(name)
	}
	for _, u := range d.Users {
		n.users.ReplaceOrInsert(u.Name, u)
	}
	for _, role := range d.Roles {
		n.roles.ReplaceOrInsert(role.Name, role)
	}
	if err := n.checkAfter(d); err != nil {
		return nil, err
	}
	w.Set(configKey, encodeConfig(n))
	d.write(w)
	return n, nil
}

// effective returns the part of a delta that differs from the rules, with the users' passwords.
func (r *Rules) effective(d Delta) Delta {
	e := Delta{Enabled: d.Enabled, Limits: d.Limits}
	for _, u := range d.Users {
		if old, known := r.users.lookup(u.Name); !known || !slices.Equal(old.Roles, u.Roles) {
			e.Users = append(e.Users, User{Name: u.Name, Hash: old.Hash, NoPassword: old.NoPassword, Roles: u.Roles})
		}
	}
	for _, role := range d.Roles {
		old, known := r.roles.lookup(role.Name)
		if !known || !slices.EqualFunc(old.Permissions, role.Permissions, Permission.Equal) {
			e.Roles = append(e.Roles, role)
		}
	}
	e.DeletedUsers = r.users.known(d.DeletedUsers)
	e.DeletedRoles = r.roles.known(d.DeletedRoles)
	return e
}

// lossBy tells only a delta that adds from all others, for which every permit is checked once.
func (r *Rules) lossBy(d Delta) Loss {
	replaces := slices.ContainsFunc(d.Users, func(u User) bool { return r.users.Has(u.Name) }) ||
		slices.ContainsFunc(d.Roles, func(role Role) bool { return r.roles.Has(role.Name) })
	deletes := len(d.DeletedUsers)+len(d.DeletedRoles) > 0
	return Loss{None: !d.Enabled || r.Enabled && !replaces && !deletes}
}

// checkAfter checks the rules that a delta has produced.
func (r *Rules) checkAfter(d Delta) error {
	switch {
	case r.Enabled && !r.users.Has(rootName):
		return ErrRootUserNotExist
	case r.Enabled && !r.HasRole(rootName, rootName):
		return ErrRootRoleNotExist
	case r.Enabled && slices.Contains(d.DeletedRoles, rootName):
		return ErrManagement
	case slices.ContainsFunc(d.Limits.Rates, func(rate Rate) bool { return !r.roles.Has(rate.Role) }):
		return ErrRoleNotFound
	}
	for _, u := range d.Users {
		if slices.ContainsFunc(u.Roles, func(role string) bool { return role != rootName && !r.roles.Has(role) }) {
			return ErrRoleNotFound
		}
	}
	if len(d.DeletedRoles) == 0 {
		return nil
	}
	for _, u := range r.users.all() {
		if shares(u.Roles, d.DeletedRoles) {
			return ErrRoleNotFound
		}
	}
	return nil
}

func (d Delta) write(w Writer) {
	for _, name := range d.DeletedUsers {
		w.Delete(userKey(name))
	}
	for _, name := range d.DeletedRoles {
		w.Delete(roleKey(name))
	}
	for _, u := range d.Users {
		w.Set(userKey(u.Name), encodeUser(u))
	}
	for _, role := range d.Roles {
		w.Set(roleKey(role.Name), encodeRole(role))
	}
	d.Limits.write(w)
}

// Encode returns a delta that has passed [Delta.Check] as it is stored in the log: version,
// enabled, the record of the limits, and four counted lists. Those of users and roles have names
// and records (see record.go), and those of deletions have names.
func (d Delta) Encode() []byte {
	b := appendText([]byte{recordVersion, flag(d.Enabled)}, d.Limits.Encode())
	b = binary.AppendUvarint(b, uint64(len(d.Users)))
	for _, u := range d.Users {
		b = appendText(appendText(b, []byte(u.Name)), encodeUser(User{Roles: u.Roles}))
	}
	b = binary.AppendUvarint(b, uint64(len(d.Roles)))
	for _, role := range d.Roles {
		b = appendText(appendText(b, []byte(role.Name)), encodeRole(role))
	}
	for _, names := range [][]string{d.DeletedUsers, d.DeletedRoles} {
		b = binary.AppendUvarint(b, uint64(len(names)))
		for _, name := range names {
			b = appendText(b, []byte(name))
		}
	}
	return b
}

// DecodeDelta reverses [Delta.Encode], or fails with ErrRecord.
func DecodeDelta(b []byte) (d Delta, err error) {
	f := recordReader{rest: b}
	f.version()
	d.Enabled = f.flag()
	d.Limits, err = DecodeLimits(f.text())
	f.malformed = f.malformed || err != nil
	for n := f.number(); n > 0 && !f.malformed; n-- {
		u, err := decodeUser(string(f.text()), f.text())
		d.Users, f.malformed = append(d.Users, u), f.malformed || err != nil
	}
	for n := f.number(); n > 0 && !f.malformed; n-- {
		role, err := decodeRole(string(f.text()), f.text())
		d.Roles, f.malformed = append(d.Roles, role), f.malformed || err != nil
	}
	for _, names := range []*[]string{&d.DeletedUsers, &d.DeletedRoles} {
		for n := f.number(); n > 0 && !f.malformed; n-- {
			*names = append(*names, string(f.text()))
		}
	}
	return d, f.end("delta", "")
}

// ascending reports whether names are sorted, and none is repeated.
func ascending(names []string) bool {
	for i := 1; i < len(names); i++ {
		if names[i-1] >= names[i] {
			return false
		}
	}
	return true
}

// disjoint reports whether both lists are ascending, and have no name in common.
func disjoint(a, b []string) bool { return ascending(a) && ascending(b) && !shares(a, b) }

// shares reports whether any of the names is in a sorted list.
func shares(names, sorted []string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		_, has := slices.BinarySearch(sorted, name)
		return has
	})
}
