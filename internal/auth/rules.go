// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/cleatd/cleat/internal/keyrange"
)

// rootName is the user that must exist, and the role with all permissions.
const rootName = "root"

// User is a user that can log in. Roles are sorted.
type User struct {
	Name       string
	Hash       []byte // bcrypt hash of the password
	NoPassword bool   // the user authenticates only with a certificate
	Roles      []string
}

// Role is a set of permissions, sorted by key.
type Role struct {
	Name        string
	Permissions []Permission
}

// Permission allows access to a key, or to the keys from Key to End, exclusive.
// The End "\x00" means no upper bound.
type Permission struct {
	Key, End []byte
	Type     authpb.Permission_Type
}

// Caller is the caller of a request. Root may do anything. Revision is the auth revision at which
// Name was authenticated; it is zero if the caller is not authenticated. Issuer and Revocations
// belong to the caller's certificate, and have no effect on permissions. Wildcard means that an
// outside CA was allowed to assert Name only by a wildcard; such a caller has the user's roles
// except root. Local means that a member's rule has admitted the caller without a certificate; it
// lacks the role root too, and may do nothing while authentication is off.
type Caller struct {
	Root        bool
	Name        string
	Revision    uint64
	Issuer      string
	Revocations uint64
	Wildcard    bool
	Local       bool
}

// Rules contain all users, roles and limits at one auth revision. They are immutable
// and may be used concurrently.
type Rules struct {
	Enabled  bool
	Revision uint64
	Limits   Limits
	Loss     Loss // who may have lost a permission by the change that produced these rules

	users table[User]
	roles table[Role]

	// rights caches the *userRights of each user.
	rights sync.Map
}

// firstRevision is the auth revision before the first change.
const firstRevision = 1

// NewRules returns rules without users and roles.
func NewRules() *Rules {
	return &Rules{Revision: firstRevision, users: newTable[User](), roles: newTable[Role]()}
}

// User returns a user and whether it exists. The caller must not change it.
func (r *Rules) User(name string) (User, bool) { return r.users.lookup(name) }

// Role returns a role and whether it exists. The caller must not change it.
func (r *Rules) Role(name string) (Role, bool) {
	role, known := r.roles.lookup(name)
	if name == rootName && known {
		role.Permissions = []Permission{{Key: []byte{}, End: []byte{0}, Type: authpb.Permission_READWRITE}}
	}
	return role, known
}

// Users returns the names of all users, sorted.
func (r *Rules) Users() []string { return r.users.names() }

// Roles returns the names of all roles, sorted.
func (r *Rules) Roles() []string { return r.roles.names() }

// HasRole reports whether a user has a role.
func (r *Rules) HasRole(user, role string) bool {
	u, _ := r.User(user)
	_, has := slices.BinarySearch(u.Roles, role)
	return has
}

// HasRootRole reports whether the caller has the rights of the role root, also while
// authentication is disabled.
func (r *Rules) HasRootRole(c Caller) bool {
	return !c.Wildcard && !c.Local && r.HasRole(c.Name, rootName)
}

// WithholdsRootRole reports whether the caller's user has the role root, and the caller does not.
func (r *Rules) WithholdsRootRole(c Caller) bool { return c.Wildcard && r.HasRole(c.Name, rootName) }

// CheckLocal returns ErrDenied for a local caller while authentication is off. The checks of
// permissions include it.
func (r *Rules) CheckLocal(c Caller) error {
	if c.Local && !r.Enabled {
		return ErrDenied
	}
	return nil
}

// CheckAuthenticated returns ErrUserEmpty if the caller is not authenticated.
func (r *Rules) CheckAuthenticated(c Caller) error {
	if r.Enabled && !c.Root && c.Revision == 0 {
		return ErrUserEmpty
	}
	return r.CheckLocal(c)
}

// CheckAdmin returns an error unless the caller has the role root:
// ErrUserEmpty, ErrUserNotFound or ErrDenied. It ignores the caller's auth
// revision.
func (r *Rules) CheckAdmin(c Caller) error {
	if !r.Enabled || c.Root {
		return r.CheckLocal(c)
	}
	if c.Name == "" {
		return ErrUserEmpty
	}
	if !r.users.Has(c.Name) {
		return ErrUserNotFound
	}
	if !r.HasRootRole(c) {
		return ErrDenied
	}
	return nil
}

// CheckRevision returns ErrOldRevision if the caller authenticated at another
// auth revision. Like in etcd, reads check this even for administrators.
func (r *Rules) CheckRevision(c Caller) error {
	if r.Enabled && c.Revision != 0 && c.Revision != r.Revision {
		return ErrOldRevision
	}
	return nil
}

// CheckRead returns an error if the caller may not read a key or range:
// ErrUserEmpty, ErrOldRevision or ErrDenied.
func (r *Rules) CheckRead(c Caller, key, end []byte) error {
	return r.check(c, key, end, (*userRights).mayRead)
}

// CheckWrite returns an error if the caller may not write a key or range, as
// CheckRead does.
func (r *Rules) CheckWrite(c Caller, key, end []byte) error {
	return r.check(c, key, end, (*userRights).mayWrite)
}

// FirstKey returns the first key of a sorted set in [from, to), or nil if there is none. A nil to
// means no upper bound.
type FirstKey func(from, to []byte) ([]byte, error)

// CheckReadAll is CheckRead for all keys of a set, or returns the error of first.
// It calls first at most once for each of the user's ranges, and once more.
func (r *Rules) CheckReadAll(c Caller, first FirstKey) error {
	return r.checkAll(c, first, r.rightsOf(c.Name).reads, r.CheckRead)
}

// CheckWriteAll is CheckReadAll for writing.
func (r *Rules) CheckWriteAll(c Caller, first FirstKey) error {
	return r.checkAll(c, first, r.rightsOf(c.Name).writes, r.CheckWrite)
}

func (r *Rules) checkAll(c Caller, first FirstKey, allowed keyrange.Set, check func(c Caller, key, end []byte) error) error {
	if c.Revision < r.Revision {
		allowed = nil // check refuses any key
	}
	key, err := firstOutside(allowed, first)
	if key == nil || err != nil {
		return err
	}
	return check(c, key, nil)
}

func (r *Rules) check(c Caller, key, end []byte, may func(*userRights, []byte, []byte) bool) error {
	if !r.Enabled || c.Root {
		return r.CheckLocal(c)
	}
	switch {
	case c.Revision == 0:
		return ErrUserEmpty
	case c.Revision < r.Revision:
		return ErrOldRevision
	}
	if r.HasRootRole(c) || may(r.rightsOf(c.Name), key, end) {
		return nil
	}
	return ErrDenied
}

// userRights contains the permissions of all roles of a user.
type userRights struct{ reads, writes keyrange.Set }

func (r *userRights) mayRead(key, end []byte) bool  { return r.reads.Covers(keyrange.Of(key, end)) }
func (r *userRights) mayWrite(key, end []byte) bool { return r.writes.Covers(keyrange.Of(key, end)) }

func (r *Rules) rightsOf(user string) *userRights {
	if known, ok := r.rights.Load(user); ok {
		return known.(*userRights)
	}
	u, known := r.users.lookup(user)
	if !known {
		return &userRights{} // not cached, because callers may send any name
	}
	var reads, writes []keyrange.Interval
	for _, name := range u.Roles {
		if name == rootName {
			continue // it may have permissions, which a caller behind a wildcard must not get
		}
		role, _ := r.Role(name)
		for _, p := range role.Permissions {
			s := keyrange.Of(p.Key, p.End)
			if p.Type == authpb.Permission_READ || p.Type == authpb.Permission_READWRITE {
				reads = append(reads, s)
			}
			if p.Type == authpb.Permission_WRITE || p.Type == authpb.Permission_READWRITE {
				writes = append(writes, s)
			}
		}
	}
	rights := &userRights{keyrange.Merge(reads), keyrange.Merge(writes)}
	r.rights.Store(user, rights)
	return rights
}
