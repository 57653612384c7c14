// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
)

// disk contains records by key.
type disk map[string]string

func (d disk) Set(key, value []byte) { d[string(key)] = string(value) }
func (d disk) Delete(key []byte)     { delete(d, string(key)) }
func (d disk) Scan(prefix []byte, fn func(key, value []byte) error) error {
	for _, key := range slices.Sorted(maps.Keys(d)) {
		if strings.HasPrefix(key, string(prefix)) {
			if err := fn([]byte(key), []byte(d[key])); err != nil {
				return err
			}
		}
	}
	return nil
}

// testRules applies changes one after another and checks that the records on
// disk match the rules in memory.
type testRules struct {
	*testing.T
	disk disk
	*Rules
}

// text returns the whole content of the rules.
func (r *Rules) text() string {
	return fmt.Sprint(r.Enabled, r.Revision, r.users.values(), r.roles.values())
}

func emptyTestRules(t *testing.T) *testRules { return &testRules{t, disk{}, NewRules()} }

// do applies a change, or returns its error after checking that nothing has
// changed.
func (c *testRules) do(changed *Rules, err error) error {
	c.Helper()
	if err == nil {
		c.Rules = changed
	}
	read, failed := Load(c.disk)
	if failed != nil {
		c.Fatal(failed)
	}
	if read.text() != c.text() {
		c.Fatalf("on disk: %s\nin memory: %s", read.text(), c.text())
	}
	moved := disk{}
	c.Content().Write(moved)
	read, failed = Load(moved)
	if failed != nil || read.text() != c.text() {
		c.Fatalf("taken elsewhere: %v, %v\nhere: %s", read, failed, c.text())
	}
	return err
}

func (c *testRules) must(changed *Rules, err error) {
	c.Helper()
	if err := c.do(changed, err); err != nil {
		c.Fatal(err)
	}
}

// newTestRules returns rules with root, and alice as a writer of the keys from
// a to b.
func newTestRules(t *testing.T) *testRules {
	c := emptyTestRules(t)
	c.must(c.AddUser(c.disk, User{Name: "root", Hash: []byte("#")}))
	c.must(c.GrantRole(c.disk, "root", "root"))
	c.must(c.AddUser(c.disk, User{Name: "alice", Hash: []byte("#")}))
	c.must(c.AddRole(c.disk, "writer"))
	c.must(c.GrantPermission(c.disk, "writer", Permission{[]byte("a"), []byte("b"), authpb.Permission_READWRITE}))
	c.must(c.GrantRole(c.disk, "alice", "writer"))
	c.must(c.Enable(c.disk))
	return c
}

func (c *testRules) as(name string) Caller { return Caller{Name: name, Revision: c.Revision} }

func TestRules_ApplyOnceEnabled(t *testing.T) {
	c := emptyTestRules(t)
	if err := c.do(c.Enable(c.disk)); !errors.Is(err, ErrRootUserNotExist) {
		t.Errorf("without root: %v", err)
	}
	c.must(c.AddUser(c.disk, User{Name: "root"}))
	if err := c.do(c.Enable(c.disk)); !errors.Is(err, ErrRootRoleNotExist) {
		t.Errorf("without its role: %v", err)
	}
	c.must(c.GrantRole(c.disk, "root", "root"))
	if err := errors.Join(c.CheckWrite(Caller{}, []byte("a"), nil), c.CheckAdmin(Caller{}), c.CheckAuthenticated(Caller{})); err != nil {
		t.Errorf("before: %v", err)
	}
	before := c.Revision
	c.must(c.Enable(c.disk))
	if c.Revision != before {
		t.Errorf("enabling moved the revision from %d to %d", before, c.Revision)
	}
	for what, err := range map[string]error{
		"write": c.CheckWrite(Caller{}, []byte("a"), nil), "admin": c.CheckAdmin(Caller{}), "named": c.CheckAuthenticated(Caller{}),
	} {
		if !errors.Is(err, ErrUserEmpty) {
			t.Errorf("%s without authentication: %v", what, err)
		}
	}
	c.must(c.Disable(c.disk), nil)
	if c.Enabled || c.Revision != before+1 {
		t.Errorf("after: %t at %d", c.Enabled, c.Revision)
	}
}

func TestRules_CheckPermissions(t *testing.T) {
	c := newTestRules(t)
	old := Caller{Name: "alice", Revision: c.Revision - 1}
	for name, check := range map[string]struct{ got, want error }{
		"alice writes her own key":            {c.CheckWrite(c.as("alice"), []byte("ab"), nil), nil},
		"alice reads a part of her range":     {c.CheckRead(c.as("alice"), []byte("a"), []byte("az")), nil},
		"alice reads her whole range":         {c.CheckRead(c.as("alice"), []byte("a"), []byte("b")), nil},
		"alice reads one key too many":        {c.CheckRead(c.as("alice"), []byte("a"), []byte("b\x00")), ErrDenied},
		"alice reads without an end":          {c.CheckRead(c.as("alice"), []byte("a"), []byte{0}), ErrDenied},
		"alice writes another's":              {c.CheckWrite(c.as("alice"), []byte("b"), nil), ErrDenied},
		"alice at an old revision":            {c.CheckWrite(old, []byte("ab"), nil), ErrOldRevision},
		"alice administers":                   {c.CheckAdmin(c.as("alice")), ErrDenied},
		"root writes":                         {c.CheckWrite(c.as("root"), []byte{0}, []byte{0}), nil},
		"root administers":                    {c.CheckAdmin(c.as("root")), nil},
		"root administers at an old revision": {c.CheckAdmin(Caller{Name: "root", Revision: 1}), nil},
		"an unknown user reads":               {c.CheckRead(c.as("mallory"), []byte("a"), nil), ErrDenied},
		"an unknown user administers":         {c.CheckAdmin(c.as("mallory")), ErrUserNotFound},
		"an unknown user is authenticated":    {c.CheckAuthenticated(c.as("mallory")), nil},
		"the administrator writes":            {c.CheckWrite(Caller{Root: true}, []byte("b"), nil), nil},
		"the administrator administers":       {c.CheckAdmin(Caller{Root: true}), nil},
		"the administrator is authenticated":  {c.CheckAuthenticated(Caller{Root: true}), nil},
	} {
		if !errors.Is(check.got, check.want) {
			t.Errorf("%s: %v, want %v", name, check.got, check.want)
		}
	}
	c.must(c.RevokePermission(c.disk, "writer", []byte("a"), []byte("b")))
	if err := c.CheckWrite(c.as("alice"), []byte("ab"), nil); !errors.Is(err, ErrDenied) {
		t.Errorf("after it was revoked: %v", err)
	}
}
