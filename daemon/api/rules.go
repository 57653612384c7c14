// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
)

// accessService reads and changes all rules at once, for cleatctl access.
const accessService = "cleat.admin.v1.Access"

var errAccessChanged = status.Error(codes.Aborted,
	"cleat: users, roles or limits have changed since they were read, so nothing was changed: repeat the command")

type accessServer struct {
	*replica
	recorder *recorder
}

func (s *accessServer) describe(d *description) {
	unary(d, "ReadAccess", s.readAccess)
	unary(d, "ApplyAccess", logged(d.log, s.applyAccess))
}

func (s *accessServer) readAccess(ctx context.Context, c call, _ *admin.ReadAccessRequest) (any, error) {
	id, err := s.reader(ctx, c, false)
	if err != nil {
		return nil, err
	}
	if err := c.checkAdmin(); err != nil {
		return nil, err
	}
	response := accessResponse(c.rules.Content())
	if !id.Root {
		response.Caller = id.Name
	}
	return response, nil
}

// applyAccess authorizes the caller before the state does, so that only administrators can put
// such a large command into the log.
func (s *accessServer) applyAccess(ctx context.Context, c call, r *admin.ApplyAccessRequest) (any, error) {
	if err := s.sync(ctx, c.start); err != nil {
		return nil, err
	}
	id, err := c.requireAdmin(ctx)
	if err != nil {
		return nil, err
	}
	if format := s.machine.Format(); format < state.AccessFormat {
		return nil, status.Errorf(codes.Unimplemented, "cleat: applying an access file needs data format %d, "+
			"and the cluster has %d: upgrade all members; cleatctl status shows their versions",
			state.AccessFormat, format)
	}
	if r.From.GetAuthRevision() != c.rules.Revision || r.From.GetAuthentication() != c.rules.Enabled {
		return nil, errAccessChanged
	}
	delta := deltaOf(r, c.rules)
	if err := delta.Check(); err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "cleat: %v", err)
	}
	command := state.AccessCommand(id, c.rules.Revision, c.rules.Enabled, delta)
	reply, err := s.propose(ctx, c, command)
	if errors.Is(err, state.ErrConflict) {
		return nil, errAccessChanged
	}
	s.recordGrants(c, delta, err)
	if err != nil {
		return nil, err
	}
	revision, err := state.AccessRevision(reply)
	return &admin.ApplyAccessResponse{AuthRevision: revision}, err
}

// recordGrants gives the access log all that the changed users and roles have afterwards.
func (s *accessServer) recordGrants(c call, d auth.Delta, err error) {
	record := func(name string, g accesslog.Grant) {
		s.recorder.record(c, &accesslog.Access{Call: "ApplyAccess", Write: true, Name: name, Grant: g}, err)
	}
	for _, u := range d.Users {
		for _, role := range u.Roles {
			record(u.Name, accesslog.Grant{Role: role})
		}
	}
	for _, role := range d.Roles {
		for _, p := range role.Permissions {
			record(role.Name, accesslog.Grant{Permission: p.Type.String(), Range: &accesslog.Range{Key: p.Key, End: p.End}})
		}
	}
}

func accessResponse(c auth.Content) *admin.ReadAccessResponse {
	r := &admin.ReadAccessResponse{
		Version: &admin.AccessVersion{AuthRevision: c.Revision, Authentication: c.Enabled},
		Limits:  new(admin.AccessLimits),
	}
	for _, u := range c.Users {
		r.Users = append(r.Users, &admin.AccessUser{Name: u.Name, Roles: u.Roles})
	}
	for _, stored := range c.Roles {
		role := &admin.AccessRole{Name: stored.Name}
		for _, p := range stored.Permissions {
			role.Permissions = append(role.Permissions,
				&admin.AccessPermission{Type: int32(p.Type), Key: p.Key, RangeEnd: p.End})
		}
		r.Roles = append(r.Roles, role)
	}
	for _, rate := range c.Limits.Rates {
		r.Limits.Rates = append(r.Limits.Rates,
			&admin.RoleRate{Role: rate.Role, Writes: rate.Writes, Bytes: rate.Bytes})
	}
	for _, q := range c.Limits.Quotas {
		r.Limits.Quotas = append(r.Limits.Quotas, &admin.PrefixQuota{Prefix: []byte(q.Prefix), Bytes: q.Bytes})
	}
	return r
}

// deltaOf keeps what the request omits as the rules have it.
func deltaOf(r *admin.ApplyAccessRequest, rules *auth.Rules) auth.Delta {
	d := auth.Delta{Enabled: *cmp.Or(r.Authentication, &rules.Enabled)}
	if r.Limits == nil {
		d.Limits = rules.Limits
	}
	for _, given := range r.Users {
		u := auth.User{Name: given.Name, Roles: given.Roles}
		if given.Delete {
			d.DeletedUsers = append(d.DeletedUsers, u.Name)
		} else {
			d.Users = append(d.Users, u)
		}
	}
	for _, given := range r.Roles {
		role := auth.Role{Name: given.Name}
		for _, p := range given.Permissions {
			kind := authpb.Permission_Type(p.Type)
			role.Permissions = append(role.Permissions, auth.Permission{Key: p.Key, End: p.RangeEnd, Type: kind})
		}
		if given.Delete {
			d.DeletedRoles = append(d.DeletedRoles, role.Name)
		} else {
			d.Roles = append(d.Roles, role)
		}
	}
	for _, rate := range r.Limits.GetRates() {
		d.Limits.Rates = append(d.Limits.Rates,
			auth.Rate{Role: rate.Role, Writes: rate.Writes, Bytes: rate.Bytes})
	}
	for _, q := range r.Limits.GetQuotas() {
		d.Limits.Quotas = append(d.Limits.Quotas, auth.Quota{Prefix: string(q.Prefix), Bytes: q.Bytes})
	}
	return d
}

// describeDelta names what a request changes, for the logs, and without keys. The counts come
// first, because the logs shorten the text.
func describeDelta(r *admin.ApplyAccessRequest) string {
	var text []byte
	if r.Authentication != nil && *r.Authentication != r.From.GetAuthentication() {
		text = fmt.Appendf(text, "authentication=%t ", *r.Authentication)
	}
	text = fmt.Appendf(text, "users=%d roles=%d rates=%d quotas=%d",
		len(r.Users), len(r.Roles), len(r.Limits.GetRates()), len(r.Limits.GetQuotas()))
	sign := map[bool]string{false: "+", true: "-"}
	for _, u := range r.Users {
		text = fmt.Appendf(text, " %suser:%s=%s", sign[u.Delete], u.Name, strings.Join(u.Roles, ","))
	}
	for _, role := range r.Roles {
		text = fmt.Appendf(text, " %srole:%s", sign[role.Delete], role.Name)
	}
	return string(text)
}
