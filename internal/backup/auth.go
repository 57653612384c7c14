// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/backup/file"
)

// Users, their bcrypt hashes and roles are the same in etcd and here, so users
// can still log in after moving to or from etcd.

func writeAuth(w *tableWriter, c auth.Content) {
	enabled := []byte{0}
	if c.Enabled {
		enabled[0] = 1
	}
	_ = w.Bucket(file.Auth) // the writer keeps its first error, here and below
	_ = w.Put([]byte(file.AuthEnabled), enabled)
	_ = w.Put([]byte(file.AuthRevision), binary.BigEndian.AppendUint64(nil, c.Revision))
	_ = w.Bucket(file.AuthRoles)
	for _, role := range c.Roles {
		_ = w.Put([]byte(role.Name), encodeRole(role))
	}
	_ = w.Bucket(file.AuthUsers)
	for _, u := range c.Users {
		_ = w.Put([]byte(u.Name), encodeUser(u))
	}
}

func encodeUser(u auth.User) []byte {
	return encode(&authpb.User{
		Name:     []byte(u.Name),
		Password: u.Hash,
		Roles:    u.Roles,
		Options:  &authpb.UserAddOptions{NoPassword: u.NoPassword},
	})
}

func encodeRole(role auth.Role) []byte {
	r := &authpb.Role{Name: []byte(role.Name)}
	for _, p := range role.Permissions {
		r.KeyPermission = append(r.KeyPermission, &authpb.Permission{PermType: p.Type, Key: p.Key, RangeEnd: p.End})
	}
	return encode(r)
}

func encode(m proto.Message) []byte {
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		panic(fmt.Sprintf("backup: encode %T: %v", m, err)) // all strings in the state are UTF-8
	}
	return raw
}

// readAuth reads users and roles. It returns ErrDamaged for records that etcd
// would never write.
func readAuth(s *file.Reader) (c auth.Content, err error) {
	if err := s.Walk(file.Auth, func(key, value []byte) error { return readAuthSetting(&c, key, value) }); err != nil {
		return c, err
	}
	err = s.Walk(file.AuthUsers, func(key, value []byte) error {
		u, err := decodeUser(key, value)
		c.Users = append(c.Users, u)
		return err
	})
	if err != nil {
		return c, err
	}
	return c, s.Walk(file.AuthRoles, func(key, value []byte) error {
		role, err := decodeRole(key, value)
		c.Roles = append(c.Roles, role)
		return err
	})
}

func readAuthSetting(c *auth.Content, key, value []byte) error {
	switch string(key) {
	case file.AuthEnabled:
		if len(value) != 1 || value[0] > 1 {
			return fmt.Errorf("%w: %s is %x", file.ErrDamaged, key, value)
		}
		c.Enabled = value[0] == 1
	case file.AuthRevision:
		if len(value) == 8 {
			c.Revision = binary.BigEndian.Uint64(value)
		}
		if len(value) != 8 || c.Revision > maxRevision {
			return fmt.Errorf("%w: %s is %x", file.ErrDamaged, key, value)
		}
	}
	return nil
}

func decodeUser(key, value []byte) (auth.User, error) {
	var u authpb.User
	err := proto.Unmarshal(value, &u)
	if err == nil {
		err = checkName(key, u.Name)
	}
	if err == nil && slices.Contains(u.Roles, "") {
		err = errors.New("a role without a name")
	}
	if err != nil {
		return auth.User{}, fmt.Errorf("%w: user %q: %w", file.ErrDamaged, key, err)
	}
	return auth.User{Name: string(key), Hash: u.Password, NoPassword: u.GetOptions().GetNoPassword(), Roles: u.Roles}, nil
}

// decodeRole accepts every permission, including invalid ranges and unknown
// types: old versions of etcd could create them, and they allow nothing.
func decodeRole(key, value []byte) (auth.Role, error) {
	var r authpb.Role
	err := proto.Unmarshal(value, &r)
	if err == nil {
		err = checkName(key, r.Name)
	}
	if err != nil {
		return auth.Role{}, fmt.Errorf("%w: role %q: %w", file.ErrDamaged, key, err)
	}
	role := auth.Role{Name: string(key)}
	for _, p := range r.KeyPermission {
		role.Permissions = append(role.Permissions, auth.Permission{Key: p.Key, End: p.RangeEnd, Type: p.PermType})
	}
	return role, nil
}

func checkName(key, name []byte) error {
	switch {
	case len(key) == 0:
		return errors.New("the name is empty")
	case !utf8.Valid(key):
		return errors.New("the name is not UTF-8") // responses could not contain it
	case string(key) != string(name):
		return fmt.Errorf("the record names %q", name)
	}
	return nil
}
