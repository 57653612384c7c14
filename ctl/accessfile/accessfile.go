// SPDX-License-Identifier: Apache-2.0

// Package accessfile stores users, roles, limits and whether authentication is on as YAML or
// JSON, and computes the change that makes a cluster match such a file.
//
//	cluster ──ReadAccess──► Of ──► File ──YAML, JSON──► text
//	                                │                    │ Read
//	                                └──► Plan ◄── File ◄─┘
//	                                      └──Request──► ApplyAccess
//
// The invariant: whatever a cluster grants and limits round-trips through either syntax, and a
// plan between equal files is empty. A file never has a password or a hash.
//
// Neighbours: package keyfile decodes the syntax and quotes text. docs/reference/access-file.md
// describes the format.
package accessfile

import (
	"cmp"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/auth"
)

// Root is the user that authentication requires, and the role that permits everything.
const Root = "root"

// lowestKey is the first of all keys. As the end of a range it means no upper bound.
const lowestKey = "\x00"

// File is the access of a cluster, or a part of it.
type File struct {
	Authentication *bool               // nil: the file does not say
	Users          map[string][]string // the sorted roles of each
	Roles          map[string]Role
	Quotas         map[string]int64 // bytes, by prefix

	origin origin // zero unless it was read from a text
}

// Role is what the users of a role may do.
type Role struct {
	Permissions []Permission // sorted, each range once; the role root has none
	Rate        Rate
}

// Permission allows access to a range of keys, which it names as etcd does.
type Permission struct {
	Key, End string
	Allow    authpb.Permission_Type
}

// Rate limits the writes in a second, at each member. Zero is no limit.
type Rate struct{ Writes, Bytes int64 }

// origin has the places in a text that the errors of a plan name.
type origin struct {
	name           string
	authentication int // the line of that field
	rootUser       int // likewise
	grants         []grant
}

// grant is a role in the list of a user.
type grant struct {
	user, role string
	line       int
}

func newFile() *File {
	return &File{Users: map[string][]string{}, Roles: map[string]Role{}, Quotas: map[string]int64{}}
}

// Of returns the access of a cluster.
func Of(r *admin.ReadAccessResponse) *File {
	f := newFile()
	f.Authentication = new(r.GetVersion().GetAuthentication())
	for _, u := range r.GetUsers() {
		f.Users[u.GetName()] = u.GetRoles()
	}
	for _, stored := range r.GetRoles() {
		var role Role
		if stored.GetName() != Root { // its stored permissions have no effect
			role.Permissions = normalize(stored.GetPermissions())
		}
		f.Roles[stored.GetName()] = role
	}
	for _, rate := range r.GetLimits().GetRates() {
		role := f.Roles[rate.GetRole()]
		role.Rate = Rate{rate.GetWrites(), rate.GetBytes()}
		f.Roles[rate.GetRole()] = role
	}
	for _, q := range r.GetLimits().GetQuotas() {
		f.Quotas[string(q.GetPrefix())] = q.GetBytes()
	}
	return f
}

// normalize returns permissions that grant the same as the stored ones, and that a file can have.
// etcd may have stored several for one range, a range from the empty key, and some that grant nothing.
func normalize(stored []*admin.AccessPermission) (all []Permission) {
	for _, s := range stored {
		p := Permission{string(s.GetKey()), string(s.GetRangeEnd()), authpb.Permission_Type(s.GetType())}
		if p.Key == "" && p.End != "" {
			p.Key = lowestKey
		}
		if !(auth.Permission{Key: []byte(p.Key), End: []byte(p.End), Type: p.Allow}).Void() {
			all = append(all, p)
		}
	}
	slices.SortFunc(all, byRange)
	merged := all[:0]
	for _, p := range all {
		if last := len(merged) - 1; last < 0 || byRange(merged[last], p) != 0 {
			merged = append(merged, p)
		} else if merged[last].Allow != p.Allow {
			merged[last].Allow = authpb.Permission_READWRITE
		}
	}
	return merged
}

func byRange(a, b Permission) int {
	return cmp.Or(cmp.Compare(a.Key, b.Key), cmp.Compare(a.End, b.End))
}

// Enabled reports whether the file turns authentication on.
func (f *File) Enabled() bool { return f.Authentication != nil && *f.Authentication }

// Len returns the number of users, roles and quotas.
func (f *File) Len() int { return len(f.Users) + len(f.Roles) + len(f.Quotas) }

// IsAdmin reports whether a user has the role root.
func (f *File) IsAdmin(user string) bool { return slices.Contains(f.Users[user], Root) }
