// SPDX-License-Identifier: Apache-2.0

package accessfile

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/keyfile"
	"github.com/cleatd/cleat/ctl/plan"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/usertext"
)

// Plan is the change from the access of a cluster to what a file says.
type Plan struct {
	Before, After *File
	Changes       []Change // authentication, users, roles and quotas, each sorted by name

	file  *File
	prune bool
}

// Change is the difference of one user, role or quota, or of authentication.
type Change struct {
	Kind    plan.Kind `json:"kind"`
	Type    string    `json:"type"`              // authentication, user, role or quota
	Name    string    `json:"name,omitempty"`    // in Go's quotes if it is not plain text
	Removed []string  `json:"removed,omitempty"` // roles, permissions and values, as YAML has them
	Added   []string  `json:"added,omitempty"`
}

// Plan returns the change that gives the cluster what the file lists. With prune it also deletes
// all else, except the role root, which only loses its rate: users have that role whether or not
// it is stored. Authentication changes only if the file names it. Plan fails with a
// [keyfile.Error] for a role that neither has.
func (f *File) Plan(cluster *File, prune bool) (*Plan, error) {
	if err := f.checkGrants(cluster, "is neither in the file nor in the cluster: add it below \"roles\""); err != nil {
		return nil, err
	}
	after := newFile()
	if _, stored := cluster.Roles[Root]; stored {
		after.Roles[Root] = Role{}
	}
	if !prune {
		after.add(cluster)
	}
	after.add(f)
	after.Authentication = cmp.Or(f.Authentication, cluster.Authentication)

	p := &Plan{Before: cluster, After: after, file: f, prune: prune}
	if on := after.Enabled(); on != cluster.Enabled() {
		from, to := []string{strconv.FormatBool(!on)}, []string{strconv.FormatBool(on)}
		p.Changes = []Change{{Kind: plan.Changed, Type: "authentication", Removed: from, Added: to}}
	}
	p.Changes = slices.Concat(p.Changes,
		compare("user", cluster.Users, after.Users, slices.Equal, userLines),
		compare("role", cluster.Roles, after.Roles, Role.equal, Role.lines),
		compare("quota", cluster.Quotas, after.Quotas, func(a, b int64) bool { return a == b }, quotaLines))
	return p, nil
}

func (f *File) add(other *File) {
	maps.Copy(f.Users, other.Users)
	maps.Copy(f.Roles, other.Roles)
	maps.Copy(f.Quotas, other.Quotas)
}

// checkGrants fails for the first role of a user that neither the file nor other has.
func (f *File) checkGrants(other *File, why string) error {
	for _, g := range f.origin.grants {
		_, listed := f.Roles[g.role]
		if _, exists := other.Roles[g.role]; !listed && !exists && g.role != Root {
			return f.errorAt(g.line, "the role %.200q of user %.200q %s", g.role, g.user, why)
		}
	}
	return nil
}

func (f *File) errorAt(line int, format string, args ...any) error {
	return &keyfile.Error{File: f.origin.name, Line: max(line, 1), Reason: fmt.Sprintf(format, args...)}
}

// Check returns a [keyfile.Error] if the plan must not be applied. It can still be shown.
func (p *Plan) Check() error {
	f, rates := p.file, 0
	for _, role := range p.After.Roles {
		if role.Rate != (Rate{}) {
			rates++
		}
	}
	const addRoot = `add "root: {roles: [root]}" below "users"`
	_, keepsRoot := p.After.Users[Root]
	lacksRoot := p.After.Enabled() && !p.After.IsAdmin(Root)
	switch {
	case p.prune && f.Len() == 0:
		return f.errorAt(1, "the file has no user, role or quota, so --prune would delete all: list those that stay")
	case lacksRoot && f.origin.rootUser != 0:
		return f.errorAt(f.origin.rootUser, "the user root needs the role root while authentication is on")
	case !keepsRoot && p.Before.IsAdmin(Root):
		return f.errorAt(1, "--prune would delete the user root: "+
			"omit --prune if the file has only a part of the cluster's access, or %s", addRoot)
	case lacksRoot:
		return f.errorAt(f.origin.authentication, "authentication needs the user root with the role root: %s", addRoot)
	case max(rates, len(p.After.Quotas)) > auth.MaxLimits:
		return f.errorAt(1, "the cluster would have %d rates and %d quotas, and may have %d of each: remove some",
			rates, len(p.After.Quotas), auth.MaxLimits)
	}
	return f.checkGrants(p.After, `is not in the file, so --prune would delete it: add it below "roles"`)
}

// Unlisted returns what the cluster has, and a plan without prune keeps only because of that.
func (p *Plan) Unlisted() (users, roles, quotas []string) {
	roles = slices.DeleteFunc(missing(p.After.Roles, p.file.Roles), func(name string) bool { return name == Root })
	return missing(p.After.Users, p.file.Users), roles, missing(p.After.Quotas, p.file.Quotas)
}

func missing[V any](all, listed map[string]V) (names []string) {
	for name := range all {
		if _, is := listed[name]; !is {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Request returns the plan as a request to a cluster that is still at a version.
func (p *Plan) Request(from *admin.AccessVersion) *admin.ApplyAccessRequest {
	r := &admin.ApplyAccessRequest{From: from, Authentication: p.After.Authentication, Limits: new(admin.AccessLimits)}
	for _, name := range differing(p.Before.Users, p.After.Users, slices.Equal) {
		roles, stays := p.After.Users[name]
		r.Users = append(r.Users, &admin.AccessUser{Name: name, Roles: roles, Delete: !stays})
	}
	for _, name := range differing(p.Before.Roles, p.After.Roles, Role.grantsSame) {
		wanted, stays := p.After.Roles[name]
		role := &admin.AccessRole{Name: name, Delete: !stays}
		for _, granted := range wanted.Permissions {
			role.Permissions = append(role.Permissions, &admin.AccessPermission{
				Type: int32(granted.Allow), Key: []byte(granted.Key), RangeEnd: []byte(granted.End),
			})
		}
		r.Roles = append(r.Roles, role)
	}
	for _, name := range slices.Sorted(maps.Keys(p.After.Roles)) {
		if rate := p.After.Roles[name].Rate; rate != (Rate{}) {
			r.Limits.Rates = append(r.Limits.Rates,
				&admin.RoleRate{Role: name, Writes: rate.Writes, Bytes: rate.Bytes})
		}
	}
	for _, prefix := range slices.Sorted(maps.Keys(p.After.Quotas)) {
		r.Limits.Quotas = append(r.Limits.Quotas,
			&admin.PrefixQuota{Prefix: []byte(prefix), Bytes: p.After.Quotas[prefix]})
	}
	return r
}

// differing returns the sorted names of the entries that are added, changed or deleted.
func differing[V any](before, after map[string]V, equal func(a, b V) bool) []string {
	names := missing(before, after)
	for name, wanted := range after {
		if old, exists := before[name]; !exists || !equal(old, wanted) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func compare[V any](
	kind string, before, after map[string]V, equal func(a, b V) bool, lines func(V) []string,
) (all []Change) {
	for _, name := range differing(before, after, equal) {
		c := Change{Kind: plan.Changed, Type: kind, Name: usertext.Printable(name)}
		old, existed := before[name]
		wanted, stays := after[name]
		switch {
		case !existed:
			c.Kind, c.Added = plan.Added, lines(wanted)
		case !stays:
			c.Kind, c.Removed = plan.Deleted, lines(old)
		default:
			from, to := lines(old), lines(wanted)
			c.Removed, c.Added = without(from, to), without(to, from)
		}
		all = append(all, c)
	}
	return all
}

func without(lines, others []string) []string {
	omitted := make(map[string]bool, len(others))
	for _, line := range others {
		omitted[line] = true
	}
	return slices.DeleteFunc(slices.Clone(lines), func(line string) bool { return omitted[line] })
}

func userLines(roles []string) (lines []string) {
	for _, role := range roles {
		lines = append(lines, "role: "+keyfile.YAMLFlowValue(role))
	}
	return lines
}

func quotaLines(bytes int64) []string { return []string{usertext.FormatSize(bytes)} }

func (r Role) lines() (lines []string) {
	for _, p := range r.Permissions {
		lines = append(lines, p.String())
	}
	if r.Rate != (Rate{}) {
		lines = append(lines, "rate: "+r.Rate.String())
	}
	return lines
}

func (r Role) grantsSame(other Role) bool { return slices.Equal(r.Permissions, other.Permissions) }

func (r Role) equal(other Role) bool { return r.grantsSame(other) && r.Rate == other.Rate }

// Patterns returns the file's keys and prefixes that end with *. Whoever has meant a pattern
// grants or limits none of the keys that it would match.
func (p *Plan) Patterns() []string {
	keys := slices.Collect(maps.Keys(p.file.Quotas))
	for _, role := range p.file.Roles {
		for _, granted := range role.Permissions {
			keys = append(keys, granted.Key)
		}
	}
	keys = slices.DeleteFunc(keys, func(key string) bool { return !strings.HasSuffix(key, "*") })
	slices.Sort(keys)
	return slices.Compact(keys)
}
