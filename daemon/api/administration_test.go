// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
)

// Methods that neither list has are administrative actions.
var (
	dataMethods = strings.Fields(`Range RangeStream Put DeleteRange Txn Watch LeaseGrant LeaseRevoke LeaseTimeToLive LeaseLeases LeaseKeepAlive
		Lock Unlock Campaign Proclaim Leader Observe Resign Changes Locate Lineage Status MemberList AuthStatus Authenticate Check List Usage Search Quotas ServerReflectionInfo`)
	adminQueries = strings.Fields("Hash HashKV UserGet UserList RoleGet RoleList Report Leases Locks Limits Revocations ReadAccess")
)

// firstResult returns the error of a call, or of a stream's first response.
func firstResult(ctx context.Context, conn *grpc.ClientConn, r rpc) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: r.streams}, r.method)
	if err != nil {
		return err
	}
	_ = stream.SendMsg(r.request) // RecvMsg has the error
	return stream.RecvMsg(proto.Clone(r.response))
}

func TestAdministration_IsRestrictedAndLoggedForEveryMethod(t *testing.T) {
	ours := newAuthority(t)
	s := startServer(t, nil)
	address := startTLS(t, s, ours.serverConfig(t))
	dial := func(user string) *grpc.ClientConn {
		conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(ours.clientConfig(ours.issue(t, user, time.Now().Add(time.Hour))))))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	alice, ops, root, socket := dial("alice"), dial("ops"), dial("root"), s.dial(t)
	_, err := s.client(t).UserAdd(t.Context(), "ops", "secret")
	wantStatus(t, "add the user", err, nil)
	_, err = s.client(t).UserGrantRole(t.Context(), "ops", "root")
	wantStatus(t, "grant the role", err, nil)
	denied := func(conn *grpc.ClientConn, r rpc) bool {
		return status.Code(firstResult(t.Context(), conn, r)) == codes.PermissionDenied
	}
	for _, r := range rpcs(t, s) {
		name := path.Base(r.method)
		s.RestrictAdministration(true)
		if slices.Contains(dataMethods, name) {
			if !r.recipe && denied(alice, r) { // recipes may wait
				t.Errorf("%s is denied", r.method)
			}
			continue
		}
		if name == "MemberAdd" {
			r.request = &pb.MemberAddRequest{PeerURLs: []string{"https://x:1"}}
		}
		s.RestrictAdministration(false)
		if denied(alice, r) {
			t.Errorf("%s is denied without the restriction", name)
		}
		logged := slices.ContainsFunc(strings.Split(s.logs.String(), "\n"), func(line string) bool {
			named := strings.Contains(line, " call="+name+" ") || strings.Contains(line, "/"+name+" ") // as cleat's own are
			return named && strings.Contains(line, " user=alice remote=127.0.0.1:")
		})
		if logged == slices.Contains(adminQueries, name) {
			t.Errorf("%s is logged: %v", name, logged)
		}
		s.RestrictAdministration(true)
		got := []bool{denied(alice, r), denied(ops, r), denied(root, r), denied(socket, r)}
		if !slices.Equal(got, []bool{name != "Compact", false, false, false}) {
			t.Errorf("%s is denied to alice, the role root, the user root and the socket: %v", name, got)
		}
		if name == "Alarm" {
			r.request = &pb.AlarmRequest{Action: pb.AlarmRequest_GET}
			wantStatus(t, "alice lists alarms", firstResult(t.Context(), alice, r), nil)
		}
	}
}

func TestAdministration_IsRestrictedAndLoggedThroughTheGateway(t *testing.T) {
	ours := newAuthority(t)
	s := startServer(t, nil)
	address := startTLS(t, s, ours.serverConfig(t))
	s.RestrictAdministration(true)
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))}}
	defer web.CloseIdleConnections()
	text := s.accessesOf(t, "writes", func() {
		response, err := web.Post("https://"+address+"/v3/maintenance/alarm", "application/json", strings.NewReader(`{"action":"ACTIVATE","alarm":"CORRUPT"}`))
		if code, body := statusAndBody(t, response, err); code != http.StatusForbidden || !strings.Contains(body, "may not administer") {
			t.Errorf("%d %s", code, body)
		}
	})
	if !strings.Contains(text, `"call":"Alarm","name":"ACTIVATE CORRUPT 0","user":"alice"`) {
		t.Errorf("the access log has %q", text)
	}
	if s.logged(`call=Alarm subject="ACTIVATE CORRUPT 0" user=alice remote=127.0.0.1:`) != 1 {
		t.Errorf("the log has %s", s.logs)
	}
}

func TestAdministration_RestrictionLeavesTheRoleRootAlone(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	s.RestrictAdministration(true)
	if _, err := s.client(t).UserGrantRole(t.Context(), "alice", "root"); err != nil {
		t.Fatal(err)
	}
	conn := s.dial(t)
	_, err := pb.NewAuthClient(conn).AuthDisable(withToken(t.Context(), logIn(t, conn, "alice")), new(pb.AuthDisableRequest))
	if err != nil || s.logged("call=AuthDisable user=alice uid=") != 1 {
		t.Errorf("%v; the log has %s", err, s.logs)
	}
}

func TestAdministration_LogsTheAdminServices(t *testing.T) {
	s := startServer(t, func(c *Config) {
		c.RegisterAdmin = LogAdministration(c.Logger, func(r grpc.ServiceRegistrar) { admin.RegisterAdminServer(r, admin.UnimplementedAdminServer{}) })
	})
	conn := s.dial(t)
	for _, r := range rpcs(t, s) {
		call, is := strings.CutPrefix(r.method, "/cleat.admin.v1.")
		if !is || !strings.HasPrefix(call, "Admin/") {
			continue
		}
		_ = firstResult(t.Context(), conn, r) // the log has the result
		lines := s.logged(fmt.Sprintf(`call=%s user="" uid=%d result=Unimplemented`, call, os.Getuid()))
		if (lines == 0) != slices.Contains(unloggedMethods, r.method) {
			t.Errorf("%s: %d lines", call, lines)
		}
	}
}

func TestAdministration_LogsWhatIsGrantedAndRevoked(t *testing.T) {
	s := startServer(t, nil)
	text := s.accessesOf(t, "writes", func() {
		s.enableAuth(t)
		_, err := s.client(t).UserRevokeRole(t.Context(), "alice", "writer")
		wantStatus(t, "revoke the role", err, nil)
		_, err = s.client(t).RoleRevokePermission(t.Context(), "writer", "a", "b")
		wantStatus(t, "revoke the permission", err, nil)
	})
	for access, member := range map[string]string{
		`"UserGrantRole","name":"alice","role":"writer"`:                         "UserGrantRole subject=alice role=writer user=",
		`"UserRevokeRole","name":"alice","role":"writer"`:                        "UserRevokeRole subject=alice role=writer user=",
		`"name":"writer","permission":"READWRITE","range":{"key":"a","end":"b"}`: "RoleGrantPermission subject=writer permission=READWRITE user=",
		`"RoleRevokePermission","name":"writer","range":{"key":"a","end":"b"}`:   "RoleRevokePermission subject=writer user=",
	} {
		if !strings.Contains(text, access) || s.logged(member) != 1 {
			t.Errorf("want %s in\n%s\nand %s in\n%s", access, text, member, s.logs)
		}
	}
}

// Without authentication the state accepts any caller, so the member must catch up first.
func TestAdministration_EndsWithTheRoleAtAMemberThatLags(t *testing.T) {
	requests := map[string]func(*grpc.ClientConn) error{
		"alarm": func(conn *grpc.ClientConn) error {
			r := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_CORRUPT}
			return errorOf(pb.NewMaintenanceClient(conn).Alarm(t.Context(), r))
		},
		"grant": func(conn *grpc.ClientConn) error {
			r := &pb.AuthUserGrantRoleRequest{User: "alice", Role: "root"}
			return errorOf(pb.NewAuthClient(conn).UserGrantRole(t.Context(), r))
		},
	}
	for name, request := range requests {
		s, root := startRevoking(t, state.Format), state.Identity{Root: true}
		s.RestrictAdministration(true)
		s.apply(t, state.AuthCommand(root, &pb.AuthUserAddRequest{Name: "alice"}))
		s.apply(t, state.AuthCommand(root, &pb.AuthUserGrantRoleRequest{User: "alice", Role: "root"}))
		catchUp := sync.OnceFunc(func() {
			s.node.commit(state.AuthCommand(root, &pb.AuthUserRevokeRoleRequest{Name: "alice", Role: "root"}))
		})
		s.node.fail(nodeFaults{hold: func(context.Context) error { catchUp(); return nil }})
		if err := request(s.conn); status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestWildcard_WithholdsTheRoleRootInEveryFormat(t *testing.T) {
	for _, format := range []uint32{state.WildcardFormat - 1, state.WildcardFormat} {
		s := startRevoking(t, format)
		s.enableAuth(t)
		conn := dialBehindWildcard(t, s.Server, "alice")
		wantStatus(t, "a put that her role permits", putKey(t.Context(), conn, "a"), nil)
		grant := &pb.AuthUserGrantRoleRequest{User: "alice", Role: "root"}
		s.apply(t, state.AuthCommand(state.Identity{Root: true}, grant))
		for name, err := range map[string]error{
			"put":     putKey(t.Context(), conn, "z"),
			"disable": errorOf(pb.NewAuthClient(conn).AuthDisable(t.Context(), new(pb.AuthDisableRequest))),
		} {
			if status.Code(err) != codes.PermissionDenied {
				t.Errorf("%s in format %d: %v", name, format, err)
			}
		}
	}
}

// Without authentication, the name root is enough, and no such user need exist.
func TestWildcard_DoesNotNameAnAdministratorRoot(t *testing.T) {
	s := startRevoking(t, state.Format)
	s.RestrictAdministration(true)
	conn := dialBehindWildcard(t, s.Server, "root")
	_, err := pb.NewAuthClient(conn).RoleAdd(t.Context(), &pb.AuthRoleAddRequest{Name: "r"})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("got %v, want a denial", err)
	}
}

// dialBehindWildcard connects as a user that only a wildcard has named.
func dialBehindWildcard(t *testing.T, s *Server, user string) *grpc.ClientConn {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = s.ServeTrusted(l, state.Identity{Name: user, Wildcard: true}) }() // until the server closes
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() }) // the test is over
	return conn
}
