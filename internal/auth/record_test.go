// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
)

func FuzzRecords(f *testing.F) {
	c := &testRules{disk: disk{}, Rules: NewRules()}
	for _, u := range []User{{Name: "a", Hash: []byte("hash"), Roles: []string{"x", "y"}}, {Name: "b", NoPassword: true}} {
		f.Add([]byte("u"+u.Name), encodeUser(u))
	}
	f.Add([]byte("rx"), encodeRole(Role{"x", []Permission{{[]byte("a"), []byte("b"), authpb.Permission_WRITE}}}))
	f.Add([]byte("c"), encodeConfig(c.Rules))
	f.Add(limitsKey, someLimits.Encode())
	f.Fuzz(func(t *testing.T, key, value []byte) {
		r, err := Load(disk{string(key): string(value)})
		if err != nil {
			if !errors.Is(err, ErrRecord) {
				t.Errorf("%v is not ErrRecord", err)
			}
			return
		}
		// Records keep their meaning when they are read and written again.
		d := disk{}
		switch {
		case string(key) == "c":
			d.Set(configKey, encodeConfig(r))
		case string(key) == "l":
			r.Limits.write(d)
		case key[0] == kindUser:
			d.Set(key, encodeUser(r.users.values()[0]))
		default:
			d.Set(key, encodeRole(r.roles.values()[0]))
		}
		again, err := Load(d)
		if err != nil || again.text() != r.text() || !again.Limits.Equal(r.Limits) {
			t.Errorf("%s became %v, %v", r.text(), again, err)
		}
	})
}
