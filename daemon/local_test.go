// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// The user of this process administers its members, so these tests use listen-agent. Those in
// test/session use the socket as other users.

// stranger is a user ID that the machine of the test does not have.
const stranger = "60234"

// enableApp turns authentication on, with a user app that has the keys below /app/.
func (m *testMember) enableApp() {
	m.t.Helper()
	c, ctx := m.client, testContext(m.t)
	must(m.t, second(c.UserAdd(ctx, "root", "root")), second(c.UserGrantRole(ctx, "root", "root")),
		second(c.UserAdd(ctx, "app", "app")), second(c.RoleAdd(ctx, "app")), second(c.UserGrantRole(ctx, "app", "app")),
		second(c.RoleGrantPermission(ctx, "app", "/app/", "/app0", 2)), second(c.AuthEnable(ctx)))
}

func (m *testMember) addRule(rule *admin.AgentAccess) error {
	return second(m.adminClient().AddAgentAccess(testContext(m.t), &admin.AddAgentAccessRequest{Rule: rule}))
}

func (m *testMember) removeRule(who string) {
	m.t.Helper()
	must(m.t, second(m.adminClient().RemoveAgentAccess(testContext(m.t), &admin.RemoveAgentAccessRequest{Who: who})))
}

func plaintextConn(t *testing.T, address string) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// wantLocalAccess checks the socket's mode, and whether listen-agent serves the user app.
func wantLocalAccess(t *testing.T, when string, o Options, mode fs.FileMode, served bool) {
	t.Helper()
	if got := socketMode(t, o); got != mode {
		t.Errorf("%s: the socket has mode %o, want %o", when, got, mode)
	}
	_, address := o.Config.AgentAddress()
	keys := pb.NewKVClient(plaintextConn(t, address))
	put := func(key string) error { return second(keys.Put(testContext(t), &pb.PutRequest{Key: []byte(key)})) }
	if !served {
		if err := put("/app/k"); status.Code(err) != codes.Unavailable {
			t.Errorf("%s: a put at listen-agent: %v", when, err)
		}
		return
	}
	testprocess.Eventually(t, when+": a put at listen-agent", func() error { return put("/app/k") })
	if err := put("/other"); status.Code(err) != codes.PermissionDenied {
		t.Errorf("%s: a put to another key: %v", when, err)
	}
}

func (m *testMember) wantNotice(code string) {
	m.t.Helper()
	s, err := m.adminClient().Status(testContext(m.t), new(admin.StatusRequest))
	if !slices.ContainsFunc(s.GetNotices(), func(n *admin.Notice) bool { return n.Code == code }) {
		m.t.Errorf("the status has no %s: %v, %v", code, s.GetNotices(), err)
	}
}

func TestLocalAccess_OpensWithTheFirstRuleAndClosesWithTheLast(t *testing.T) {
	for _, port := range []string{"its own port", "the client port"} {
		t.Run(port, func(t *testing.T) {
			o := advertisedOptions(t, "one")
			address := o.Config.ListenClient
			if port == "its own port" {
				address = testprocess.FreeAddress(t)
			}
			o.Config.ListenAgent = "app@" + address
			m := startMember(t, o)
			m.enableApp()
			wantLocalAccess(t, "without a rule", o, 0o660, false)
			must(t, second(m.client.UserAdd(testContext(t), "other", "other")))
			must(t, m.addRule(&admin.AgentAccess{Who: "@" + stranger, User: "other"}))
			wantLocalAccess(t, "with a rule for another user", o, 0o666, false)
			m.wantNotice("listen-agent-ignored")
			must(t, m.addRule(&admin.AgentAccess{Who: stranger, User: "app"}))
			wantLocalAccess(t, "with its rule", o, 0o666, true)
			must(t, m.shutdown())
			m = startMember(t, o)
			wantLocalAccess(t, "after a restart", o, 0o666, true)
			secure := (&site{Options: o, client: m.issue(), empty: true}).readAtClientPort(testContext(t))
			if code := status.Code(secure); code != codes.OK && code != codes.PermissionDenied {
				t.Errorf("a client with a certificate: %v", secure)
			}

			watch, err := pb.NewWatchClient(plaintextConn(t, address)).Watch(testContext(t))
			must(t, err)
			create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("/app/k")}}
			must(t, watch.Send(&pb.WatchRequest{RequestUnion: create}), second(watch.Recv()))
			m.removeRule(stranger)
			if r, err := watch.Recv(); status.Code(err) != codes.Unavailable {
				t.Errorf("a watch after the removal: %v, %v", r, err)
			}
			wantLocalAccess(t, "without its rule", o, 0o666, false)
			m.removeRule("@" + stranger)
			wantLocalAccess(t, "without the last rule", o, 0o660, false)
		})
	}
}

func TestLocalAccess_RefusesRulesThatWouldNotLimit(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	wantRefusal := func(rule *admin.AgentAccess, text string) {
		t.Helper()
		if err := m.addRule(rule); err == nil || !strings.Contains(err.Error(), text) || socketMode(t, o) != 0o660 {
			t.Errorf("%v: %v, want %q", rule, err, text)
		}
	}
	wantRefusal(&admin.AgentAccess{Who: stranger, User: "app"}, "cleatctl auth enable")
	m.enableApp()
	wantRefusal(nil, `no user ""`)
	wantRefusal(&admin.AgentAccess{Who: stranger, User: "ap"}, `the cluster has no user "ap"`)
	wantRefusal(&admin.AgentAccess{Who: stranger, User: "app", Namespace: "/app/"}, "only an agent has namespaces")
	wantRefusal(&admin.AgentAccess{Who: stranger, User: "root"}, "has the role root")
	wantRefusal(&admin.AgentAccess{Who: "root", User: "app"}, "administers this member")
	wantRefusal(&admin.AgentAccess{Who: fmt.Sprint(os.Getuid()), User: "app"}, "administers this member")
	wantRefusal(&admin.AgentAccess{Who: "a-dynamic-user", User: "app"}, "SupplementaryGroups=")
	wantRefusal(&admin.AgentAccess{Who: "61234", User: "app"}, "SupplementaryGroups=")
	wantRefusal(&admin.AgentAccess{Who: "@61234", User: "app"}, "SupplementaryGroups=")
	login := second(m.adminClient().LogInAgent(testContext(t), &admin.LogInAgentRequest{Who: "www-data"}))
	if !strings.Contains(fmt.Sprint(login), "cleatctl agent add --for www-data") {
		t.Errorf("a login for a user: %v", login)
	}

	o = testOptions(t, shortDir(t))
	o.newestFormat = state.AccessFormat - 1
	m = startMember(t, o)
	m.enableApp()
	wantRefusal(&admin.AgentAccess{Who: stranger, User: "app"}, "need data format")
}

func TestLocalAccess_ServesLikeAnyClientAndFollowsReloads(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.AuditLog = filepath.Join(t.TempDir(), "access.log")
	m := beginReloading(t, o)
	m.enableApp()
	must(t, m.addRule(&admin.AgentAccess{Who: stranger, User: "app"}))
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer taken.Close()
	must(t, m.reloadWith(func(c *settings.Config) { c.ListenAgent = "app@" + taken.Addr().String() }).Err)
	m.wantNotice("listen-agent-failed")
	address := testprocess.FreeAddress(t)
	o.Config.ListenAgent = "app@" + address
	must(t, m.reloadWith(func(c *settings.Config) { c.ListenAgent = o.Config.ListenAgent }).Err)
	wantLocalAccess(t, "after a reload", o, 0o666, true)

	conn := plaintextConn(t, address)
	list, err := pb.NewClusterClient(conn).MemberList(testContext(t), new(pb.MemberListRequest))
	if err != nil || !slices.Equal(list.Members[0].ClientURLs, []string{"http://" + address}) {
		t.Errorf("the member list is %v, %v", list, err)
	}
	if err := second(admin.NewAdminClient(conn).Status(testContext(t), new(admin.StatusRequest))); status.Code(err) != codes.PermissionDenied {
		t.Errorf("the admin API: %v", err)
	}
	testprocess.Eventually(t, "the access log names the user", func() error {
		text, err := os.ReadFile(o.Config.AuditLog)
		return errors.Join(err, want(strings.Contains(string(text), `"user":"app"`), true))
	})
	request, err := http.NewRequestWithContext(testContext(t), http.MethodGet, "http://"+address+"/version", nil)
	must(t, err)
	request.Host, request.Close = "website.example", true
	response, err := http.DefaultClient.Do(request)
	must(t, err)
	must(t, response.Body.Close(), want(response.StatusCode, http.StatusForbidden))

	must(t, second(m.client.AuthDisable(testContext(t))))
	m.wantNotice("rules-suspended")
	must(t, m.reloadWith(func(c *settings.Config) { c.ListenAgent = "" }).Err)
	wantLocalAccess(t, "without the setting", o, 0o666, false)
}

func TestLocalAccess_FormerAgentOpensNothingAsAMember(t *testing.T) {
	one, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
	one.enableApp()
	o.Config.ListenAgent = "app@" + testprocess.FreeAddress(t)
	two := startMember(t, o)
	two.becomeAgent(one, "app")
	must(t, two.addRule(&admin.AgentAccess{Who: stranger, User: "app"}))
	if err := two.addRule(&admin.AgentAccess{Who: stranger, User: "web"}); !strings.Contains(fmt.Sprint(err), "token create --client web") {
		t.Errorf("a rule for a user without a login: %v", err)
	}
	wantLocalAccess(t, "as an agent", o, 0o666, true)
	two.join(one.invite(new(admin.InviteRequest)))
	two.awaitVoter()
	wantLocalAccess(t, "as a member", o, 0o660, false)
}

func TestLocalAccess_SurvivesARepair(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.ListenAgent = "app@" + testprocess.FreeAddress(t) })
	c.members[0].enableApp()
	must(t, c.members[2].addRule(&admin.AgentAccess{Who: stranger, User: "app"}))
	old := c.stop(2)
	c.corrupt(2)
	c.start(2)
	c.awaitRepaired(2, old)
	wantLocalAccess(t, "after the repair", c.options[2], 0o666, true)
	wantLocalAccess(t, "at another member", c.options[0], 0o660, false)
}
