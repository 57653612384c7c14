// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"math/rand/v2"
	"runtime"
	"strconv"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
)

func TestRules_ChangeDoesNotCopyAllUsersAndRoles(t *testing.T) {
	const entries, changesPerEntry, mostPerChange = 5000, 3, 16 << 10
	c := emptyTestRules(t)
	keep := func(next *Rules, err error) {
		if err != nil {
			t.Fatal(err)
		}
		c.Rules = next
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for i := range entries {
		name := strconv.Itoa(i)
		keep(c.AddUser(c.disk, User{Name: name}))
		keep(c.AddRole(c.disk, name))
		keep(c.GrantRole(c.disk, name, name))
	}
	runtime.ReadMemStats(&after)
	if got := (after.TotalAlloc - before.TotalAlloc) / (entries * changesPerEntry); got > mostPerChange {
		t.Errorf("a change allocates %d bytes", got)
	}
}

func (c *testRules) randomChange(random *rand.Rand) (*Rules, error) {
	pick := func(from ...string) string { return from[random.IntN(len(from))] }
	user, role, key := pick("root", "alice", "bob"), pick("root", "writer", "other"), []byte(pick("a", "b"))
	grantRole := func() (*Rules, error) { return c.GrantRole(c.disk, user, role) }
	grantPermission := func() (*Rules, error) {
		return c.GrantPermission(c.disk, role, Permission{Key: key, Type: authpb.Permission_Type(random.IntN(3))})
	}
	changes := []func() (*Rules, error){
		grantRole, grantRole, grantPermission, grantPermission,
		func() (*Rules, error) { return c.Enable(c.disk) },
		func() (*Rules, error) { return c.Disable(c.disk), nil },
		func() (*Rules, error) { return c.AddUser(c.disk, User{Name: user}) },
		func() (*Rules, error) { return c.DeleteUser(c.disk, user) },
		func() (*Rules, error) { return c.SetPassword(c.disk, user, key) },
		func() (*Rules, error) { return c.RevokeRole(c.disk, user, role) },
		func() (*Rules, error) { return c.AddRole(c.disk, role) },
		func() (*Rules, error) { return c.DeleteRole(c.disk, role) },
		func() (*Rules, error) { return c.RevokePermission(c.disk, role, key, nil) },
	}
	return changes[random.IntN(len(changes))]()
}

// permitted returns the results of all checks that tell the rules of randomChange apart.
func (r *Rules) permitted(user string) (all []bool) {
	for _, wildcard := range []bool{false, true} {
		c := Caller{Name: user, Revision: r.Revision, Wildcard: wildcard}
		for _, key := range []string{"a", "b"} {
			all = append(all, r.CheckRead(c, []byte(key), nil) == nil, r.CheckWrite(c, []byte(key), nil) == nil)
		}
	}
	return all
}

func TestRules_ChangeNamesItsLossAndKeepsTheOldVersion(t *testing.T) {
	c, random := newTestRules(t), rand.New(rand.NewPCG(1, 1))
	for range 50_000 {
		before, text := c.Rules, c.text()
		next, err := c.randomChange(random)
		if before.text() != text {
			t.Fatalf("%s has become %s", text, before.text())
		}
		if err != nil || next == before {
			continue
		}
		c.Rules = next
		for _, user := range []string{"root", "alice", "bob"} {
			named := next.Loss == Loss{} || next.Loss.User == user || before.HasRole(user, next.Loss.Role)
			now := next.permitted(user)
			for i, had := range before.permitted(user) {
				if had && !now[i] && !named {
					t.Fatalf("%+v omits %s:\n%s\n%s", next.Loss, user, text, next.text())
				}
			}
		}
	}
}

func TestRules_RepeatedOrWiderGrantIsNoLoss(t *testing.T) {
	c := newTestRules(t)
	for _, kind := range []authpb.Permission_Type{authpb.Permission_READ, authpb.Permission_READ, authpb.Permission_READWRITE} {
		next, err := c.GrantPermission(c.disk, "writer", Permission{Key: []byte("new"), Type: kind})
		if err != nil {
			t.Fatal(err)
		}
		if next.Loss != noLoss {
			t.Errorf("%v: got %+v", kind, next.Loss)
		}
		c.Rules = next
	}
}
