// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// fakeTokenAdmin makes tokens, and users with roles.
type fakeTokenAdmin struct {
	ctltest.Admin
	pb.UnimplementedAuthServer
	asked   *admin.CreateTokenRequest
	address string
	fail    error
	roles   []string
	users   []string
	steps   []string
	count   bool // whether authentication is enabled
}

func (d *fakeTokenAdmin) CreateToken(_ context.Context, r *admin.CreateTokenRequest) (*admin.CreateTokenResponse, error) {
	d.asked, d.steps = r, append(d.steps, "token")
	return &admin.CreateTokenResponse{Token: "cleat1.digest.secret", Address: d.address, Info: &admin.Token{
		Id: "0123456789abcdef0123", Client: r.GetClient(), UsesLeft: r.GetUses(), Expires: timestamppb.New(time.Unix(0, 0)),
	}}, d.fail
}

func (d *fakeTokenAdmin) RoleGet(_ context.Context, r *pb.AuthRoleGetRequest) (*pb.AuthRoleGetResponse, error) {
	if !slices.Contains(d.roles, r.GetRole()) {
		return nil, rpctypes.ErrGRPCRoleNotFound
	}
	return &pb.AuthRoleGetResponse{Perm: []*authpb.Permission{}}, nil
}

func (d *fakeTokenAdmin) UserAdd(_ context.Context, r *pb.AuthUserAddRequest) (*pb.AuthUserAddResponse, error) {
	if slices.Contains(d.users, r.GetName()) {
		return nil, rpctypes.ErrGRPCUserAlreadyExist
	}
	if !r.GetOptions().GetNoPassword() {
		return nil, status.Error(codes.InvalidArgument, "with a password")
	}
	d.users, d.steps = append(d.users, r.GetName()), append(d.steps, "user "+r.GetName())
	return &pb.AuthUserAddResponse{}, nil
}

func (d *fakeTokenAdmin) UserGrantRole(_ context.Context, r *pb.AuthUserGrantRoleRequest) (*pb.AuthUserGrantRoleResponse, error) {
	d.steps = append(d.steps, r.GetUser()+" is "+r.GetRole())
	return &pb.AuthUserGrantRoleResponse{}, nil
}

func (d *fakeTokenAdmin) UserGet(_ context.Context, r *pb.AuthUserGetRequest) (*pb.AuthUserGetResponse, error) {
	if r.GetName() != "ops" {
		return nil, rpctypes.ErrGRPCUserNotFound
	}
	return &pb.AuthUserGetResponse{Roles: []string{"root"}}, nil
}

func (d *fakeTokenAdmin) AuthStatus(context.Context, *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	return &pb.AuthStatusResponse{Enabled: d.count}, nil
}

func (d *fakeTokenAdmin) start(t *testing.T) string {
	t.Helper()
	return ctltest.Serve(t, d, func(r grpc.ServiceRegistrar) { pb.RegisterAuthServer(r, d) })
}

func TestTokenCreate_PrintsTheLoginCommand(t *testing.T) {
	d := &fakeTokenAdmin{address: "[fd00::1]:2381"}
	socket := d.start(t)
	code, stdout, stderr := ctltest.Run(t, "token", "create", "--client", "alice", "--ttl=90s", "--uses", "3", "--cert-ttl=2h", "--socket", socket)
	if code != cmdline.ExitOK || stdout != "cleatctl login --token cleat1.digest.secret [fd00::1]:2381\n" {
		t.Fatalf("exit code %d, %q, %q", code, stdout, stderr)
	}
	if want := "cleatctl: valid for 3 logins of user alice until 1970-01-01T00:00:00Z; the token is secret, and cleatctl token revoke 0123456789ab revokes it\n"; stderr != want {
		t.Errorf("stderr is %q, want %q", stderr, want)
	}
	if want := (&admin.CreateTokenRequest{Client: "alice", TtlSeconds: 90, Uses: 3, CertTtlSeconds: 7200}); !proto.Equal(d.asked, want) {
		t.Errorf("asked for %v, want %v", d.asked, want)
	}
	d.address = ""
	code, stdout, stderr = ctltest.Run(t, "token", "create", "--client", "bob", "--socket", socket)
	if code != cmdline.ExitOK || stdout != "cleatctl login --token cleat1.digest.secret HOST:2381\n" || !strings.Contains(stderr, "this member has no CA listener (setting listen-ca)") {
		t.Errorf("without a CA listener: %d, %q, %q", code, stdout, stderr)
	}
	if want := (&admin.CreateTokenRequest{Client: "bob", TtlSeconds: 3600, Uses: 1}); !proto.Equal(d.asked, want) {
		t.Errorf("asked for %v, want %v", d.asked, want)
	}
}

func TestTokenCreate_AddsTheUserWithItsRoleFirst(t *testing.T) {
	d := &fakeTokenAdmin{roles: []string{"reader"}, users: []string{"old"}, address: "h:1", count: true}
	socket := d.start(t)
	for _, c := range []struct {
		line  string
		code  int
		steps string
		said  string
	}{
		{"--client new --role reader", cmdline.ExitOK, "user new,new is reader,token", "valid for one login"},
		{"--client old --role reader", cmdline.ExitOK, "old is reader,token", "valid for one login"},
		{"--client old --role root", cmdline.ExitOK, "old is root,token", "valid for one login"},
		{"--client new2 --role writer", cmdline.ExitFailed, "", "no token was created: role writer: "},
	} {
		d.steps = nil
		code, stdout, stderr := ctltest.Run(t, append(strings.Fields("token create --socket "+socket), strings.Fields(c.line)...)...)
		if code != c.code || strings.Join(d.steps, ",") != c.steps || !strings.Contains(stderr, c.said) || (stdout != "") != (code == cmdline.ExitOK) {
			t.Errorf("%s: exit code %d, steps %q, %q, %q", c.line, code, d.steps, stdout, stderr)
		}
		if code == cmdline.ExitFailed && !strings.Contains(stderr, "cleatctl role list shows the roles") {
			t.Errorf("%s: no advice in %q", c.line, stderr)
		}
	}
}

func TestTokenCreate_RefusesARoleWithoutEffect(t *testing.T) {
	d := &fakeTokenAdmin{roles: []string{"reader"}, address: "h:1"}
	socket := d.start(t)
	code, _, stderr := ctltest.Run(t, "token", "create", "--client=new", "--role=reader", "--socket", socket)
	if code != cmdline.ExitFailed || len(d.steps) > 0 || !strings.Contains(stderr, "cleatctl auth enable") {
		t.Errorf("the role reader: exit code %d, steps %q, %q", code, d.steps, stderr)
	}
	code, _, stderr = ctltest.Run(t, "token", "create", "--client=new", "--role=root", "--socket", socket)
	if code != cmdline.ExitOK || strings.Join(d.steps, ",") != "user new,new is root,token" {
		t.Errorf("the role root: exit code %d, steps %q, %q", code, d.steps, stderr)
	}
}

func TestTokenCreate_NamesAUserThatWouldBeRefused(t *testing.T) {
	for _, c := range []struct {
		user           string
		enabled, noted bool
	}{{"new", true, true}, {"ops", true, false}, {"new", false, false}} {
		d := &fakeTokenAdmin{address: "h:1", count: c.enabled}
		code, _, stderr := ctltest.Run(t, "token", "create", "--client", c.user, "--socket", d.start(t))
		if code != cmdline.ExitOK || strings.Contains(stderr, "does not exist") != c.noted {
			t.Errorf("%+v: exit code %d, %q", c, code, stderr)
		}
	}
}

func TestTokenCreate_RefusesARoleForAnAdministrator(t *testing.T) {
	d := &fakeTokenAdmin{roles: []string{"reader"}, address: "h:1", count: true}
	code, _, stderr := ctltest.Run(t, "token", "create", "--client=ops", "--role=reader", "--socket", d.start(t))
	if code != cmdline.ExitFailed || len(d.steps) > 0 || !strings.Contains(stderr, "has the role root") {
		t.Errorf("exit code %d, steps %q, %q", code, d.steps, stderr)
	}
}

func TestTokenCreateAndLogin_RejectInvalidArguments(t *testing.T) {
	for line, want := range map[string]string{
		"token create":                                     "needs --client NAME",
		"token create alice":                               "takes no argument",
		"token create --client member/1":                   "invalid --client",
		"token create --client " + strings.Repeat("x", 65): "invalid --client",
		"token create --client a --ttl 1ms":                "invalid --ttl",
		"token create --client a --uses 0":                 "--uses 0",
		"token create --client a --cert-ttl 1ms":           "invalid --cert-ttl",
		"token create --client a --endpoints=h:1":          "only works through the Unix socket",
		"login":                            "login needs HOST",
		"login h":                          "login needs --token TOKEN or --token-file FILE; cleatctl token create",
		"login --token t --token-file f h": "cannot be combined",
		"login --token t a:b:c":            "cannot separate",
		"login --token t h --context ../x": "not a name for a context",
	} {
		code, stdout, stderr := ctltest.Run(t, strings.Fields(line)...)
		if code != cmdline.ExitUsage || stdout != "" || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, %q", line, code, stderr)
		}
	}
}

// fakeStepAdmin makes tokens for step.
type fakeStepAdmin struct {
	ctltest.Admin
	asked *admin.CreateStepTokenRequest
}

func (d *fakeStepAdmin) CreateStepToken(_ context.Context, r *admin.CreateStepTokenRequest) (*admin.CreateStepTokenResponse, error) {
	d.asked = r
	return &admin.CreateStepTokenResponse{Token: "eyJ.x.y", Address: "h:2381", Expires: timestamppb.New(time.Unix(0, 0))}, nil
}

func TestTokenStep_PrintsTheStepCommand(t *testing.T) {
	d := &fakeStepAdmin{}
	socket := ctltest.Serve(t, d)
	for _, c := range []struct {
		line, want string
		asked      *admin.CreateStepTokenRequest
	}{
		{"--client alice", "step ca certificate --token eyJ.x.y alice alice.crt alice.key\n", &admin.CreateStepTokenRequest{Profile: "client", Name: "alice", TtlSeconds: 900}},
		{"--server ::1,web --ttl 1h", "step ca certificate --token eyJ.x.y ::1 __1.crt __1.key\n", &admin.CreateStepTokenRequest{Profile: "server", Name: "::1", Hosts: []string{"web"}, TtlSeconds: 3600}},
	} {
		code, stdout, stderr := ctltest.Run(t, append(strings.Fields("token step --socket "+socket), strings.Fields(c.line)...)...)
		if code != cmdline.ExitOK || stdout != c.want || !strings.Contains(stderr, "valid for one "+c.asked.Profile+" certificate") {
			t.Errorf("%s: %d, %q, %q", c.line, code, stdout, stderr)
		}
		if !proto.Equal(d.asked, c.asked) {
			t.Errorf("%s: asked for %v", c.line, d.asked)
		}
	}
}

func TestTokenStep_RejectsInvalidArguments(t *testing.T) {
	for line, want := range map[string]string{
		"token step":                            "needs either --client NAME or --server HOSTS",
		"token step alice":                      "takes no argument",
		"token step --client a --server b":      "needs either --client NAME or --server HOSTS",
		"token step --client member/1":          "invalid --client",
		"token step --client alice --ttl=100ms": "invalid --ttl",
	} {
		code, _, stderr := ctltest.Run(t, strings.Fields(line)...)
		if code != cmdline.ExitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: %d, %q", line, code, stderr)
		}
	}
}

func TestFlags_RepeatedServersAreAllInTheToken(t *testing.T) {
	d := new(fakeStepAdmin)
	_, _, stderr := ctltest.Run(t, "token", "step", "--server", "a,b", "--server", "c", "--socket", ctltest.Serve(t, d))
	if d.asked.GetName() != "a" || !slices.Equal(d.asked.GetHosts(), []string{"b", "c"}) {
		t.Errorf("asked for %v: %s", d.asked, stderr)
	}
}
