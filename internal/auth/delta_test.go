// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"bytes"
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
)

func readKey(key string) []Permission {
	return []Permission{{Key: []byte(key), Type: authpb.Permission_READ}}
}

func TestDelta_RefusedOneHasNoEffect(t *testing.T) {
	for name, tc := range map[string]struct {
		delta Delta
		want  error
	}{
		"no root user":          {Delta{Enabled: true, DeletedUsers: []string{"root"}}, ErrRootUserNotExist},
		"root without its role": {Delta{Enabled: true, Users: []User{{Name: "root"}}}, ErrRootRoleNotExist},
		"no root role":          {Delta{Enabled: true, DeletedRoles: []string{"root"}}, ErrManagement},
		"an unknown role":       {Delta{Users: []User{{Name: "bob", Roles: []string{"none"}}}}, ErrRoleNotFound},
		"a role in use":         {Delta{DeletedRoles: []string{"writer"}}, ErrRoleNotFound},
		"a rate without a role": {Delta{Limits: Limits{Rates: []Rate{{Role: "none", Writes: 1}}}}, ErrRoleNotFound},
		"an empty quota":        {Delta{Limits: Limits{Quotas: []Quota{{Prefix: "a"}}}}, ErrLimits},
		"a nameless user":       {Delta{Users: []User{{}}}, ErrUserEmpty},
		"a nameless role":       {Delta{DeletedRoles: []string{""}}, ErrRoleEmpty},
		"an empty key":          {Delta{Roles: []Role{{"r", readKey("")}}}, ErrManagement},
		"an unknown type":       {Delta{Roles: []Role{{"r", []Permission{{[]byte("a"), nil, 3}}}}}, ErrManagement},
		"unsorted permissions":  {Delta{Roles: []Role{{"r", append(readKey("b"), readKey("a")...)}}}, ErrManagement},
		"unsorted users":        {Delta{Users: []User{{Name: "b"}, {Name: "a"}}}, ErrManagement},
		"a role twice":          {Delta{Users: []User{{Name: "b", Roles: []string{"root", "root"}}}}, ErrManagement},
		"replaced and deleted":  {Delta{Users: []User{{Name: "a"}}, DeletedUsers: []string{"a"}}, ErrManagement},
	} {
		c := newTestRules(t)
		c.must(c.AddRole(c.disk, "root"))
		before := c.text()
		if err := c.do(c.Apply(c.disk, tc.delta)); !errors.Is(err, tc.want) || c.text() != before {
			t.Errorf("%s: %v, want %v; the rules are %s", name, err, tc.want, c.text())
		}
	}
}

func TestDelta_KeepsPasswordsAndIsIdempotent(t *testing.T) {
	c := newTestRules(t)
	c.must(c.AddUser(c.disk, User{Name: "cert", NoPassword: true}))
	before, text := c.Rules, c.text()
	reader := []string{"reader"}
	d := Delta{
		Enabled: true, Roles: []Role{{"reader", readKey("r")}},
		DeletedRoles: []string{"writer"}, DeletedUsers: []string{"gone"},
		Users: []User{
			{Name: "alice", Roles: reader}, {Name: "bob", Hash: []byte("ignored")}, {Name: "cert", Roles: reader},
		},
		Limits: Limits{Rates: []Rate{{Role: "reader", Writes: 5}}},
	}
	c.must(c.Apply(c.disk, d))
	alice, _ := c.User("alice")
	bob, _ := c.User("bob")
	cert, _ := c.User("cert")
	if string(alice.Hash) != "#" || len(bob.Hash) > 0 || bob.NoPassword || !cert.NoPassword {
		t.Errorf("users %v, %v, %v", alice, bob, cert)
	}
	if stored, err := Load(c.disk); err != nil || !stored.Limits.Equal(d.Limits) || c.Revision != before.Revision+1 {
		t.Errorf("stored %+v, %v", stored, err)
	}
	if before.text() != text {
		t.Errorf("the old version has become %s", before.text())
	}
	if again, err := c.Apply(c.disk, d); again != c.Rules || err != nil {
		t.Errorf("the second time: %+v, %v", again, err)
	}
}

func TestDelta_ThatOnlyAddsIsNoLoss(t *testing.T) {
	c := newTestRules(t)
	c.must(c.Apply(c.disk, Delta{Enabled: true, Users: []User{{Name: "bob"}}, Roles: []Role{{"reader", readKey("r")}}}))
	if c.Loss != noLoss {
		t.Errorf("adding: %+v", c.Loss)
	}
	c.must(c.Apply(c.disk, Delta{}))
	c.must(c.Apply(c.disk, Delta{Enabled: true}))
	if c.Loss != (Loss{}) {
		t.Errorf("enabling: %+v", c.Loss)
	}
}

// FuzzDecodeDelta also applies what it decodes, which must leave the disk equal to the rules.
func FuzzDecodeDelta(f *testing.F) {
	f.Add(Delta{}.Encode())
	f.Add(Delta{
		Enabled: true, Users: []User{{Name: "bob", Roles: []string{"r"}}}, Roles: []Role{{"r", readKey("k")}},
		DeletedUsers: []string{"alice"}, DeletedRoles: []string{"writer"},
		Limits: Limits{Rates: []Rate{{"r", 1, 2}}, Quotas: []Quota{{"/a/", 3}}},
	}.Encode())
	f.Fuzz(func(t *testing.T, encoded []byte) {
		d, err := DecodeDelta(encoded)
		if err != nil {
			return
		}
		if again, err := DecodeDelta(d.Encode()); err != nil || !bytes.Equal(again.Encode(), d.Encode()) {
			t.Fatalf("%+v has become %+v, %v", d, again, err)
		}
		c := newTestRules(t)
		if c.do(c.Apply(c.disk, d)) == nil && c.Enabled && !c.HasRole(rootName, rootName) {
			t.Fatalf("%+v leaves no root", d)
		}
	})
}
