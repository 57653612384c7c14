// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
)

func TestRules_RefusedChangeHasNoEffect(t *testing.T) {
	c := newTestRules(t)
	p := func(key, end string) Permission {
		return Permission{[]byte(key), []byte(end), authpb.Permission_READ}
	}
	refused := func(want error) func(*Rules, error) {
		return func(r *Rules, err error) {
			t.Helper()
			before := c.Revision
			if err := c.do(r, err); !errors.Is(err, want) || c.Revision != before {
				t.Errorf("%v at revision %d, want %v at %d", err, c.Revision, want, before)
			}
		}
	}
	refused(ErrUserEmpty)(c.AddUser(c.disk, User{}))
	refused(ErrUserExists)(c.AddUser(c.disk, User{Name: "alice"}))
	refused(ErrManagement)(c.DeleteUser(c.disk, "root"))
	refused(ErrUserNotFound)(c.DeleteUser(c.disk, "nobody"))
	refused(ErrUserNotFound)(c.SetPassword(c.disk, "nobody", nil))
	refused(ErrUserNotFound)(c.GrantRole(c.disk, "nobody", "writer"))
	refused(ErrRoleNotFound)(c.GrantRole(c.disk, "alice", "none"))
	refused(ErrManagement)(c.RevokeRole(c.disk, "root", "root"))
	refused(ErrUserNotFound)(c.RevokeRole(c.disk, "nobody", "root"))
	refused(ErrRoleNotGranted)(c.RevokeRole(c.disk, "alice", "root"))
	refused(ErrRoleEmpty)(c.AddRole(c.disk, ""))
	refused(ErrRoleExists)(c.AddRole(c.disk, "writer"))
	refused(ErrManagement)(c.DeleteRole(c.disk, "root"))
	refused(ErrRoleNotFound)(c.DeleteRole(c.disk, "none"))
	refused(ErrManagement)(c.GrantPermission(c.disk, "writer", p("", "")))
	refused(ErrManagement)(c.GrantPermission(c.disk, "writer", p("b", "a")))
	refused(ErrRoleNotFound)(c.GrantPermission(c.disk, "none", p("a", "")))
	refused(ErrRoleNotFound)(c.RevokePermission(c.disk, "none", []byte("a"), nil))
	refused(ErrPermissionNotGranted)(c.RevokePermission(c.disk, "writer", []byte("a"), nil))
	same, err := c.GrantRole(c.disk, "alice", "writer")
	refused(nil)(same, err)
	if same != c.Rules {
		t.Error("granting a role twice changed the rules")
	}
}

// etcd keeps both permissions if another one with the same key is first.
func TestPermission_IsReplacedInPlace(t *testing.T) {
	c := newTestRules(t)
	for _, p := range []Permission{
		{[]byte("a"), []byte("c"), authpb.Permission_READWRITE}, {[]byte("a"), nil, authpb.Permission_WRITE}, {[]byte("a"), []byte("c"), authpb.Permission_READ},
	} {
		c.must(c.GrantPermission(c.disk, "writer", p))
	}
	role, _ := c.Role("writer")
	if len(role.Permissions) != 3 {
		t.Errorf("permissions: %v", role.Permissions)
	}
	if err := c.CheckWrite(c.as("alice"), []byte("b"), nil); !errors.Is(err, ErrDenied) {
		t.Errorf("a reduced permission: %v", err)
	}
}

func TestRole_DeletionRevokesItFromUsers(t *testing.T) {
	c := newTestRules(t)
	c.must(c.DeleteRole(c.disk, "writer"))
	if c.HasRole("alice", "writer") || !slices.Equal(c.Roles(), nil) || !slices.Equal(c.Users(), []string{"alice", "root"}) {
		t.Errorf("roles %v, users %v", c.Roles(), c.users.values())
	}
}

func TestUser_WithoutAPasswordGetsNone(t *testing.T) {
	c := newTestRules(t)
	c.must(c.AddUser(c.disk, User{Name: "host", NoPassword: true}))
	c.must(c.SetPassword(c.disk, "host", []byte("hash")))
	c.must(c.SetPassword(c.disk, "alice", []byte("new")))
	host, _ := c.User("host")
	alice, _ := c.User("alice")
	if host.Hash != nil || string(alice.Hash) != "new" || !slices.Equal(alice.Roles, []string{"writer"}) {
		t.Errorf("%+v %+v", host, alice)
	}
}

// etcd may have the same permission several times; a grant replaces all of
// them.
func TestPermission_DuplicatesAreReplaced(t *testing.T) {
	twice, other := Permission{Key: []byte("k"), End: []byte("l"), Type: authpb.Permission_READWRITE}, Permission{Key: []byte("k")}
	from := disk{}
	Content{Roles: []Role{{Name: "writer", Permissions: []Permission{twice, other, twice, twice}}}}.Write(from)
	r, err := Load(from)
	if err != nil {
		t.Fatal(err)
	}
	twice.Type = authpb.Permission_READ
	r, err = r.GrantPermission(from, "writer", twice)
	if err != nil {
		t.Fatal(err)
	}
	if role, _ := r.Role("writer"); fmt.Sprint(role.Permissions) != fmt.Sprint([]Permission{twice, other}) || r.Revision != 2 {
		t.Errorf("%+v at %d", role, r.Revision)
	}
}
