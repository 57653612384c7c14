// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// fakeUsers has users with a role of their name. Only the role app has a permission.
type fakeUsers struct {
	pb.UnimplementedAuthServer
	enabled bool
}

func (f *fakeUsers) AuthStatus(context.Context, *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	return &pb.AuthStatusResponse{Enabled: f.enabled}, nil
}

func (f *fakeUsers) AuthEnable(context.Context, *pb.AuthEnableRequest) (*pb.AuthEnableResponse, error) {
	return new(pb.AuthEnableResponse), nil
}

func (f *fakeUsers) UserGet(_ context.Context, r *pb.AuthUserGetRequest) (*pb.AuthUserGetResponse, error) {
	if r.Name == "stranger" {
		return nil, rpctypes.ErrGRPCUserNotFound
	}
	return &pb.AuthUserGetResponse{Roles: []string{r.Name}}, nil
}

func (f *fakeUsers) RoleGet(_ context.Context, r *pb.AuthRoleGetRequest) (*pb.AuthRoleGetResponse, error) {
	if r.Role == "app" {
		return &pb.AuthRoleGetResponse{Perm: []*authpb.Permission{{Key: []byte("k")}}}, nil
	}
	return new(pb.AuthRoleGetResponse), nil
}

type fakeActivity struct {
	admin.UnimplementedActivityServer
}

func (fakeActivity) Report(context.Context, *admin.ReportRequest) (*admin.ReportResponse, error) {
	now := time.Now()
	client := func(user, address string, connections int64, idle time.Duration) *admin.ClientActivity {
		return &admin.ClientActivity{
			Client: &admin.Requester{User: user, Address: address}, Connections: connections,
			Traffic: &admin.Traffic{Last: timestamppb.New(now.Add(-idle))},
		}
	}
	return &admin.ReportResponse{
		Members: []*admin.MemberActivity{
			{Name: "one", Time: timestamppb.New(now), Clients: []*admin.ClientActivity{
				client("root", "10.0.0.1", 1, 0), client("app", "10.0.0.2", 1, 0), client("", "uid 0", 0, 0),
				client("app", "uid 33", 1, 0),
				client("stranger", "10.0.0.3", 1, time.Hour), client("gone", "10.0.0.4", 0, time.Hour),
			}},
			{Name: "two", Time: timestamppb.New(now), Clients: []*admin.ClientActivity{
				client("stranger", "127.0.0.1", 1, 0), client("idle", "10.0.0.5", 0, time.Second),
			}},
		},
		Missing: []*admin.MissingMember{{Name: "three", Reason: "it is starting"}},
	}, nil
}

func TestAuthEnable_NamesTheClientsThatItShutsOut(t *testing.T) {
	const want = `cleatctl: warning: the clients of member three are missing: it is starting
cleatctl: warning: the clients at 10.0.0.5 will be shut out: their user "idle" has no permission
cleatctl: warning: the clients at 10.0.0.3, 127.0.0.1 on two will be shut out: their user "stranger" does not exist
cleatctl: a client keeps its access if`
	for name, tc := range map[string]struct{ enabled, reports, warns bool }{
		"disabled": {false, true, true}, "already enabled": {true, true, false}, "etcd": {false, false, false},
	} {
		socket := ctltest.Serve(t, new(ctltest.Admin), func(r grpc.ServiceRegistrar) {
			pb.RegisterAuthServer(r, &fakeUsers{enabled: tc.enabled})
			if tc.reports {
				admin.RegisterActivityServer(r, fakeActivity{})
			}
		})
		code, stdout, stderr := ctltest.Run(t, "auth", "enable", "--socket", socket)
		if code != cmdline.ExitOK || stdout != "Authentication Enabled\n" {
			t.Errorf("%s: exit code %d, %q", name, code, stdout)
		}
		if tc.warns && !strings.HasPrefix(stderr, want) || !tc.warns && stderr != "" {
			t.Errorf("%s: %s", name, stderr)
		}
	}
}

// fakeAccess has the user app with a permission, and the user idle without one.
type fakeAccess struct {
	admin.UnimplementedAccessServer
	enabled bool
}

func (f fakeAccess) ReadAccess(context.Context, *admin.ReadAccessRequest) (*admin.ReadAccessResponse, error) {
	user := func(name string) *admin.AccessUser {
		return &admin.AccessUser{Name: name, Roles: []string{name}}
	}
	return &admin.ReadAccessResponse{
		Version: &admin.AccessVersion{Authentication: f.enabled},
		Users:   []*admin.AccessUser{user("app"), user("idle"), user("root")},
		Roles: []*admin.AccessRole{
			{Name: "app", Permissions: []*admin.AccessPermission{{Key: []byte("k")}}}, {Name: "idle"},
		},
	}, nil
}

func TestAccessApply_NamesTheClientsThatItShutsOut(t *testing.T) {
	for _, tc := range []struct {
		enabled    bool
		flag, file string
		want       []string
	}{
		{false, "--yes", "authentication: true", []string{`"idle" has no permission`, `"stranger" does not exist`}},
		{false, "--yes", "roles: {app: {}}", nil},
		{true, "--yes", "roles: {app: {}}",
			[]string{`10.0.0.2, uid 33 on one will be shut out: their user "app" has no`}},
		{true, "--yes", "roles: {app: {permissions: [{allow: read, key: other}]}}", nil},
		{true, "--prune", "users: {root: {roles: [root]}}", []string{`their user "app" is deleted`}},
	} {
		socket := ctltest.Serve(t, new(ctltest.Admin), func(r grpc.ServiceRegistrar) {
			admin.RegisterAccessServer(r, fakeAccess{enabled: tc.enabled})
			admin.RegisterActivityServer(r, fakeActivity{})
		})
		path := filepath.Join(t.TempDir(), "access.yaml")
		ctltest.WriteFile(t, path, tc.file, 0o600)
		code, _, stderr := ctltest.Run(t, "access", "apply", path, "--dry-run", tc.flag, "--socket", socket)
		named := code == cmdline.ExitOK && strings.Count(stderr, "will be shut out") == len(tc.want)
		for _, want := range tc.want {
			named = named && strings.Contains(stderr, want)
		}
		if !named {
			t.Errorf("%s: exit code %d, %s", tc.file, code, stderr)
		}
	}
}
