// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
)

// Each record begins with a version byte. Strings are preceded by their length.
//
//	c         -> version, enabled, auth revision
//	u <name>  -> version, no password, hash, number of roles, roles
//	r <name>  -> version, number of permissions, of each: type, key, end
//	l         -> version, number of rates, of each: role, writes, bytes;
//	             number of quotas, of each: prefix, bytes (only if there are limits)
const (
	kindUser = 'u'
	kindRole = 'r'

	recordVersion = 1
)

var configKey, limitsKey = []byte("c"), []byte("l")

func userKey(name string) []byte { return append([]byte{kindUser}, name...) }
func roleKey(name string) []byte { return append([]byte{kindRole}, name...) }

// Reader reads the records.
type Reader interface {
	Scan(prefix []byte, fn func(key, value []byte) error) error
}

// Load reads the rules from their records. It fails with [ErrRecord] or the
// reader's error.
func Load(from Reader) (*Rules, error) {
	r := NewRules()
	err := from.Scan(nil, func(key, value []byte) (err error) {
		switch {
		case string(key) == string(configKey):
			return r.decodeConfig(value)
		case string(key) == string(limitsKey):
			r.Limits, err = DecodeLimits(value)
			return err
		case len(key) > 1 && key[0] == kindUser:
			u, err := decodeUser(string(key[1:]), value)
			r.users.ReplaceOrInsert(u.Name, u)
			return err
		case len(key) > 1 && key[0] == kindRole:
			role, err := decodeRole(string(key[1:]), value)
			r.roles.ReplaceOrInsert(role.Name, role)
			return err
		}
		return fmt.Errorf("%w: key %q", ErrRecord, key)
	})
	if err != nil {
		return nil, err
	}
	return r, nil
}

func flag(on bool) byte {
	if on {
		return 1
	}
	return 0
}

func appendText(b, text []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(text))), text...)
}

func encodeConfig(r *Rules) []byte {
	return binary.AppendUvarint([]byte{recordVersion, flag(r.Enabled)}, r.Revision)
}

func encodeUser(u User) []byte {
	b := appendText([]byte{recordVersion, flag(u.NoPassword)}, u.Hash)
	b = binary.AppendUvarint(b, uint64(len(u.Roles)))
	for _, role := range u.Roles {
		b = appendText(b, []byte(role))
	}
	return b
}

func encodeRole(r Role) []byte {
	b := binary.AppendUvarint([]byte{recordVersion}, uint64(len(r.Permissions)))
	for _, p := range r.Permissions {
		b = binary.AppendUvarint(b, uint64(uint32(p.Type)))
		b = appendText(appendText(b, p.Key), p.End)
	}
	return b
}

func (r *Rules) decodeConfig(b []byte) error {
	f := recordReader{rest: b}
	f.version()
	r.Enabled = f.flag()
	r.Revision = f.number()
	return f.end("settings", "")
}

func decodeUser(name string, b []byte) (User, error) {
	f := recordReader{rest: b}
	f.version()
	u := User{Name: name, NoPassword: f.flag(), Hash: f.text()}
	for n := f.number(); n > 0 && !f.malformed; n-- {
		u.Roles = append(u.Roles, string(f.text()))
	}
	return u, f.end("user", name)
}

func decodeRole(name string, b []byte) (Role, error) {
	f := recordReader{rest: b}
	f.version()
	role := Role{Name: name}
	for n := f.number(); n > 0 && !f.malformed; n-- {
		kind := f.number()
		f.malformed = f.malformed || kind > math.MaxUint32
		p := Permission{Type: authpb.Permission_Type(uint32(kind)), Key: f.text(), End: f.text()}
		role.Permissions = append(role.Permissions, p)
	}
	return role, f.end("role", name)
}

// recordReader decodes a record. After an error, malformed is set.
type recordReader struct {
	rest      []byte
	malformed bool
}

func (f *recordReader) byte() byte {
	if len(f.rest) == 0 {
		f.malformed = true
		return 0
	}
	v := f.rest[0]
	f.rest = f.rest[1:]
	return v
}

func (f *recordReader) version() {
	if f.byte() != recordVersion {
		f.malformed = true
	}
}

func (f *recordReader) flag() bool {
	v := f.byte()
	f.malformed = f.malformed || v > 1
	return v == 1
}

func (f *recordReader) number() uint64 {
	v, n := binary.Uvarint(f.rest)
	if f.malformed || n <= 0 {
		f.malformed = true
		return 0
	}
	f.rest = f.rest[n:]
	return v
}

func (f *recordReader) text() []byte {
	n := f.number()
	if f.malformed || n > uint64(len(f.rest)) {
		f.malformed = true
		return nil
	}
	v := append([]byte(nil), f.rest[:n]...) // the slice is valid only during Scan
	f.rest = f.rest[n:]
	return v
}

func (f *recordReader) end(what, name string) error {
	if f.malformed || len(f.rest) > 0 {
		return fmt.Errorf("%w: %s %q", ErrRecord, what, name)
	}
	return nil
}

// Content contains all users, roles and limits, for backups. The role root has only its
// stored permissions here.
type Content struct {
	Enabled  bool
	Revision uint64
	Users    []User // sorted by name, like Roles
	Roles    []Role
	Limits   Limits
}

// Content returns all users, roles and limits. The caller must not change them.
func (r *Rules) Content() Content {
	return Content{
		Enabled: r.Enabled, Revision: r.Revision, Users: r.users.values(), Roles: r.roles.values(), Limits: r.Limits,
	}
}

// Write writes the records of an empty table; [Load] reads them. A user's roles
// and a role's permissions may come in any order, names must not be empty, and
// the revision may be zero if there was never a user.
func (c Content) Write(w Writer) {
	w.Set(configKey, encodeConfig(&Rules{Enabled: c.Enabled, Revision: max(c.Revision, firstRevision)}))
	for _, u := range c.Users {
		u.Roles = slices.Compact(slices.Sorted(slices.Values(u.Roles)))
		w.Set(userKey(u.Name), encodeUser(u))
	}
	for _, role := range c.Roles {
		role.Permissions = slices.SortedStableFunc(slices.Values(role.Permissions), byKey)
		w.Set(roleKey(role.Name), encodeRole(role))
	}
	if !c.Limits.Empty() {
		c.Limits.write(w)
	}
}
