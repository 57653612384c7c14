// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"errors"
	"math/rand/v2"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/cleatd/cleat/internal/keyrange"
)

func TestReadable_AgreesWithCheckRead(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	keys := []string{"\x00", "\x00\x00", "a", "a\x00", "a/", "b", "\xff", "\xff\xff"}
	pick := func() Permission {
		i := random.IntN(len(keys))
		ends := append([]string{"", "\x00"}, keys[i+1:]...)
		return Permission{[]byte(keys[i]), []byte(ends[random.IntN(len(ends))]), authpb.Permission_Type(random.IntN(3))}
	}
	has := func(p Permission, key string) bool {
		return keyrange.Set{keyrange.Of(p.Key, p.End)}.Covers(keyrange.Of([]byte(key), nil))
	}
	for range 2000 {
		r, c, wanted := NewRules(), Caller{Name: "u", Revision: firstRevision}, pick()
		r.Enabled = true
		r.users.ReplaceOrInsert("u", User{Roles: []string{"r"}})
		r.roles.ReplaceOrInsert("r", Role{Permissions: []Permission{pick(), pick(), pick()}})
		parts, err := r.Readable(c, wanted.Key, wanted.End)
		denied := true
		for _, key := range keys {
			got, want := 0, 0
			if has(wanted, key) && r.CheckRead(c, []byte(key), nil) == nil {
				want, denied = 1, false
			}
			for _, p := range parts {
				if has(p, key) {
					got++
				}
			}
			if got != want {
				t.Fatalf("%q of %q: %q is in %d of %q", wanted, r.roles.values(), key, got, parts)
			}
		}
		if errors.Is(err, ErrDenied) != denied {
			t.Fatalf("%q of %q: %v", wanted, r.roles.values(), err)
		}
	}
}
