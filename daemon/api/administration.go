// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
)

// Administration is what needs the role root when authentication is on. While it is off,
// RestrictAdministration limits it to the Unix socket, the user root and the role root.
// Only this member checks that: the state does not know its settings, and accepts any
// caller. Either way the member's log names the caller of each action.

// requireAdmin is identity for administrative requests.
func (c *caller) requireAdmin(ctx context.Context) (state.Identity, error) {
	id, err := c.identity(ctx)
	if err != nil {
		return id, err
	}
	return id, c.checkAdmin()
}

// checkAdmin returns an error unless the caller may administer. Its result counts only
// after a successful call of identity.
func (c *caller) checkAdmin() error {
	id := auth.Caller(c.id)
	switch {
	case !c.rules.Enabled && !c.authorizer.rootOnly.Load():
		return nil
	case c.rules.WithholdsRootRole(id), id.Wildcard && id.Name == "root":
		return wildcardError(id.Name)
	case c.rules.Enabled:
		return c.rules.CheckAdmin(id)
	case id.Root || id.Name == "root" || c.rules.HasRootRole(id):
		return nil
	}
	return status.Errorf(codes.PermissionDenied, "cleat: user %q may not administer the cluster: "+
		"use a member's Unix socket, or the certificate of a user with the role root", id.Name)
}

func wildcardError(user string) error {
	return status.Errorf(codes.PermissionDenied, "cleat: a wildcard does not give an outside certificate "+
		"the role root: list the user %q by name in trusted-ca-users", user)
}

// awaitAdmin is requireAdmin for requests that need no quorum otherwise. See awaitRules.
func (c *caller) awaitAdmin(ctx context.Context) error {
	if err := c.awaitRules(ctx); err != nil {
		return err
	}
	_, err := c.requireAdmin(ctx)
	return err
}

// confirmAdmin is requireAdmin for changes that the state does not authorize again when
// it applies them, such as those of the membership. A member that lags must not decide
// them by its own rules. waitError is that of syncWith.
func (c call) confirmAdmin(ctx context.Context, waitError func(context.Context, error) error) error {
	if c.isLocalAdmin(ctx) {
		return nil
	}
	if err := c.authorizer.syncWith(ctx, c.start, waitError); err != nil {
		return err
	}
	_, err := c.requireAdmin(ctx)
	return err
}

// commandAdmin is identity for administrative commands, which the state authorizes only
// while authentication is on.
func (c call) commandAdmin(ctx context.Context) (state.Identity, error) {
	if c.authorizer.rootOnly.Load() {
		if err := c.confirmAdmin(ctx, c.authorizer.deadlines.waitError); err != nil {
			return state.Identity{}, err
		}
	}
	return c.identity(ctx)
}

// adminOnly wraps a handler that only administrators may call.
func adminOnly[P any](handle handler[P]) handler[P] {
	return func(ctx context.Context, c call, r P) (any, error) {
		if err := c.awaitAdmin(ctx); err != nil {
			return nil, err
		}
		return handle(ctx, c, r)
	}
}

// logged wraps the handler of an administrative request, so that the log names its callers.
func logged[P any](log *slog.Logger, handle handler[P]) handler[P] {
	denials := new(denialLimiter)
	return func(ctx context.Context, c call, r P) (any, error) {
		subject, changes := describeAdministration(r)
		response, err := handle(ctx, c, r)
		if changes && denials.allow(err) {
			logAdministration(ctx, log, &c.Caller, subject, describeGrant(r), err)
		}
		return response, err
	}
}

// denialLimiter admits one refused request a second to the log, because anybody can
// cause them.
type denialLimiter struct{ second atomic.Int64 }

func (d *denialLimiter) allow(err error) bool {
	switch resultCode(err) {
	case codes.PermissionDenied, codes.Unauthenticated, codes.InvalidArgument, codes.FailedPrecondition: // the last for unknown users
		now := time.Now().Unix()
		return d.second.Swap(now) != now
	}
	return true
}

// maxSubjectBytes limits the part of a log line that the caller chooses.
const maxSubjectBytes = 256

func logAdministration(ctx context.Context, log *slog.Logger, from *admission.Caller, subject string, grant accesslog.Grant, err error) {
	method, _ := grpc.Method(ctx)
	call, own := strings.CutPrefix(method, "/cleat.admin.v1.")
	if !own {
		call = path.Base(method)
	}
	attrs := []any{"call", call}
	for _, a := range [][2]string{{"subject", subject}, {"role", grant.Role}, {"permission", grant.Permission}} { // never keys
		if a[1] != "" {
			attrs = append(attrs, a[0], a[1][:min(len(a[1]), maxSubjectBytes)])
		}
	}
	attrs = append(attrs, "user", from.User())
	if issuer := from.Issuer(); issuer != "" {
		attrs = append(attrs, "issuer", issuer)
	}
	if from.UID >= 0 {
		attrs = append(attrs, "uid", from.UID)
	} else {
		attrs = append(attrs, "remote", from.Remote)
	}
	log.Info("administrative request", append(attrs, "result", resultCode(err).String())...)
}

// describeAdministration returns the member, alarm, fence, user or role that an administrative
// request changes, and false for all other requests. It never returns keys or secrets.
func describeAdministration(request any) (subject string, changes bool) {
	switch r := request.(type) {
	case *pb.AuthEnableRequest, *pb.AuthDisableRequest, *pb.DefragmentRequest, *pb.DowngradeRequest, *pb.CompactionRequest:
		return "", true
	case *pb.AlarmRequest:
		return fmt.Sprintf("%v %v %s", r.Action, r.Alarm, hexid.Short(r.MemberID)), r.Action != pb.AlarmRequest_GET
	case *admin.FenceRequest:
		return fmt.Sprintf("%v %s", r.Action, hexid.Short(r.Successor)), r.Action != admin.FenceRequest_GET
	case *admin.ApplyAccessRequest:
		return describeDelta(r), true
	case *admin.RevokeLeasesRequest:
		return r.Owner, !r.DryRun
	case *pb.MemberAddRequest:
		return strings.Join(r.PeerURLs, ","), true
	case *pb.MemberUpdateRequest:
		return hexid.Short(r.ID) + " " + strings.Join(r.PeerURLs, ","), true
	case *pb.MemberRemoveRequest:
		return hexid.Short(r.ID), true
	case *pb.MemberPromoteRequest:
		return hexid.Short(r.ID), true
	case *pb.MoveLeaderRequest:
		return hexid.Short(r.TargetID), true
	case *pb.AuthUserAddRequest:
		return r.Name, true
	case *pb.AuthUserDeleteRequest:
		return r.Name, true
	case *pb.AuthUserChangePasswordRequest:
		return r.Name, true
	case *pb.AuthUserGrantRoleRequest:
		return r.User, true
	case *pb.AuthUserRevokeRoleRequest:
		return r.Name, true
	case *pb.AuthRoleAddRequest:
		return r.Name, true
	case *pb.AuthRoleDeleteRequest:
		return r.Role, true
	case *pb.AuthRoleGrantPermissionRequest:
		return r.Name, true
	case *pb.AuthRoleRevokePermissionRequest:
		return r.Role, true
	}
	return "", false
}

func describeGrant(request any) (g accesslog.Grant) {
	switch r := request.(type) {
	case *pb.AuthUserGrantRoleRequest:
		g.Role = r.Role
	case *pb.AuthUserRevokeRoleRequest:
		g.Role = r.Role
	case *pb.AuthRoleGrantPermissionRequest:
		g.Permission, g.Range = r.Perm.GetPermType().String(), &accesslog.Range{Key: r.Perm.GetKey(), End: r.Perm.GetRangeEnd()}
	case *pb.AuthRoleRevokePermissionRequest:
		g.Range = &accesslog.Range{Key: r.Key, End: r.RangeEnd}
	}
	return g
}

// unloggedMethods are the queries of the admin services, and the replays, which a follower
// calls for each batch of revisions.
var unloggedMethods = []string{
	admin.Admin_Status_FullMethodName, admin.Admin_CAStatus_FullMethodName, admin.Admin_Audit_FullMethodName,
	admin.Admin_ListTokens_FullMethodName, admin.Admin_ListCertificates_FullMethodName, admin.Admin_RevocationList_FullMethodName,
	admin.Backup_List_FullMethodName, admin.Backup_Verify_FullMethodName, admin.Maintenance_CheckTurn_FullMethodName,
	admin.Follow_State_FullMethodName, admin.Follow_Replay_FullMethodName, admin.Follow_ReplayParts_FullMethodName,
}

// LogAdministration wraps a function for [Config.RegisterAdmin], so that the services
// which it registers log their callers. Requests may have secrets and are not logged.
func LogAdministration(log *slog.Logger, register func(grpc.ServiceRegistrar)) func(grpc.ServiceRegistrar) {
	return func(r grpc.ServiceRegistrar) { register(loggingRegistrar{r, log}) }
}

type loggingRegistrar struct {
	next grpc.ServiceRegistrar
	log  *slog.Logger
}

func (r loggingRegistrar) RegisterService(original *grpc.ServiceDesc, implementation any) {
	service := *original
	service.Methods, service.Streams = slices.Clone(service.Methods), slices.Clone(service.Streams)
	for i, m := range service.Methods {
		service.Methods[i].Handler = func(server any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
			response, err := m.Handler(server, ctx, decode, intercept)
			r.logCall(ctx, err)
			return response, err
		}
	}
	for i, m := range service.Streams {
		service.Streams[i].Handler = func(server any, stream grpc.ServerStream) error {
			err := m.Handler(server, stream)
			r.logCall(stream.Context(), err)
			return err
		}
	}
	r.next.RegisterService(&service, implementation)
}

func (r loggingRegistrar) logCall(ctx context.Context, err error) {
	method, _ := grpc.Method(ctx)
	if from, refusal := admission.PeerOf(ctx); refusal == nil && !slices.Contains(unloggedMethods, method) {
		logAdministration(ctx, r.log, &admission.Caller{Peer: from}, "", accesslog.Grant{}, err)
	}
}
