// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
)

func (m *testMember) loginToken(user string) *admin.CreateTokenResponse {
	m.t.Helper()
	token, err := m.adminClient().CreateToken(testContext(m.t), &admin.CreateTokenRequest{Client: user})
	if err != nil {
		m.t.Fatal(err)
	}
	return token
}

// becomeAgent logs a member in to the cluster of another one.
func (m *testMember) becomeAgent(of *testMember, user string) {
	m.t.Helper()
	token := of.loginToken(user)
	if _, err := m.adminClient().LogInAgent(testContext(m.t), &admin.LogInAgentRequest{Token: token.Token, Address: token.Address}); err != nil {
		m.t.Fatal(err)
	}
	m.awaitStatus(func(s *admin.StatusResponse) error {
		if s.Agent == nil {
			return errors.New("it is a member")
		}
		return nil
	})
}

func socketMode(t *testing.T, o Options) fs.FileMode {
	t.Helper()
	info, err := os.Stat(o.Config.Socket)
	if err != nil {
		t.Fatal(err)
	}
	return info.Mode().Perm()
}

// Only an agent lets all users of the machine connect.
func TestAgent_OpensItsSocketToAll(t *testing.T) {
	one, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
	two := startMember(t, o)
	if mode := socketMode(t, o); mode != 0o660 {
		t.Errorf("mode %o of a member's socket", mode)
	}
	two.becomeAgent(one, "alice")
	if mode := socketMode(t, o); mode != 0o666 {
		t.Errorf("mode %o of an agent's socket", mode)
	}
	if _, err := two.adminClient().LogOutAgent(testContext(t), new(admin.LogOutAgentRequest)); err != nil {
		t.Fatal(err)
	}
	two.awaitWaiting("logged out")
	if mode := socketMode(t, o); mode != 0o660 {
		t.Errorf("mode %o after the logout", mode)
	}
}

// A member takes a missing file for a sign of a lost log. An agent has neither a log nor a member ID.
func TestAgent_ExitsWithTheErrorOfAMissingFile(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	two.becomeAgent(one, "alice")
	missing := &fs.PathError{Op: "open", Path: "joining", Err: syscall.ENOENT}
	two.d.process.Fail(missing)
	if err := two.awaitExit(); !errors.Is(err, missing) || errors.Is(err, ErrConfig) {
		t.Errorf("it exited with %v, want %v and no ErrConfig", err, missing)
	}
}

func TestAgent_LogsInWithACredential(t *testing.T) {
	one, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
	token, dir := one.loginToken("alice"), t.TempDir()
	t.Setenv("CREDENTIALS_DIRECTORY", dir)
	if err := os.WriteFile(filepath.Join(dir, "agent-token"), []byte(token.Token+"\n"), 0o400); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), o); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "HOST:2381 of a member") {
		t.Errorf("without an address: %v", err)
	}
	if err := os.WriteFile(filepath.Join(dir, "join"), []byte(token.Address), 0o400); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second start needs no token
		two := startMember(t, o)
		two.mustPut("k", "v")
		if _, err := two.adminClient().LogOutAgent(testContext(t), new(admin.LogOutAgentRequest)); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("logout, although the next start would log in again: %v", err)
		}
		if err := two.shutdown(); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := one.client.Get(testContext(t), "k"); err != nil || len(got.Kvs) != 1 {
		t.Errorf("at the member: %v, %v", got, err)
	}
}

// From the moment in which agent/ has its name, the machine is an agent, whatever the
// member has left.
func TestAgent_FinishesAnInterruptedLogin(t *testing.T) {
	one, o := startMember(t, advertisedOptions(t, "one")), withoutCluster(advertisedOptions(t, "two"))
	two := startMember(t, o)
	two.becomeAgent(one, "alice")
	if err := two.shutdown(); err != nil {
		t.Fatal(err)
	}
	left := startMember(t, testOptions(t, shortDir(t)))
	if err := left.shutdown(); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(left.d.process.Dir.Path(), "LOCK")); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(o.Config.DataDir, os.DirFS(left.d.process.Dir.Path())); err != nil {
		t.Fatal(err)
	}
	two = startMember(t, o)
	if s, err := two.adminClient().Status(testContext(t), new(admin.StatusRequest)); err != nil || s.Agent == nil {
		t.Errorf("%v, %v", s, err)
	}
	entries, err := os.ReadDir(o.Config.DataDir)
	if err != nil || len(entries) != 3 {
		t.Errorf("the directory has %v, %v; want LOCK, agent and kept", entries, err)
	}
	_, err = two.adminClient().DeleteKept(testContext(t), &admin.DeleteKeptRequest{Name: two.awaitKept(1)[0].Name})
	must(t, err)
	two.awaitKept(0)
}

func TestAgent_ServesLoopbackAsTheNamedUser(t *testing.T) {
	one, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
	next := o.Config
	o.Reload = func() (settings.Config, error) { return next, nil }
	two := startMember(t, o)
	two.becomeAgent(one, "alice")
	next.ListenAgent = "bob@127.0.0.1:0"
	if _, err := two.adminClient().Reload(testContext(t), new(admin.ReloadRequest)); err == nil || !strings.Contains(err.Error(), `no identity of user "bob"`) {
		t.Errorf("a user without an identity: %v", err)
	}
	if s, err := two.adminClient().Status(testContext(t), new(admin.StatusRequest)); !strings.Contains(s.GetReloadFailure(), "bob") {
		t.Errorf("the status after a failed reload: %v, %v", s, err)
	}
	next.ListenAgent = "alice@127.0.0.1:0"
	if _, err := two.adminClient().Reload(testContext(t), new(admin.ReloadRequest)); err != nil {
		t.Fatal(err)
	}
	s, err := two.adminClient().Status(testContext(t), new(admin.StatusRequest))
	if err != nil {
		t.Fatal(err)
	}
	tcp, err := clientv3.New(clientv3.Config{Endpoints: []string{s.Doors.Agent}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	if _, err := tcp.Put(testContext(t), "k", "v"); err != nil {
		t.Error(err)
	}
	if _, err := admin.NewAdminClient(tcp.ActiveConnection()).Status(testContext(t), new(admin.StatusRequest)); status.Code(err) != codes.PermissionDenied {
		t.Errorf("the admin API over TCP: %v", err)
	}
	for name, c := range map[string]struct {
		host, origin string
		code         int
	}{
		"a program":              {"", "", http.StatusOK},
		"a website":              {"", "https://example.org", http.StatusForbidden},
		"a website's other name": {"example.org", "http://example.org", http.StatusForbidden},
	} {
		if code, text := rangeOverHTTP(t, s.Doors.Agent, c.host, c.origin); code != c.code {
			t.Errorf("%s: %d %s, want %d", name, code, text, c.code)
		}
	}
}

func rangeOverHTTP(t *testing.T, address, host, origin string) (code int, text string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, fmt.Sprintf("http://%s/v3/kv/range", address), strings.NewReader(`{"key":"aw=="}`))
	if err != nil {
		t.Fatal(err)
	}
	r.Host = host
	if origin != "" {
		r.Header.Set("Origin", origin)
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return response.StatusCode, string(body)
}

// A crash within a login or the removal of access leaves a part of an identity.
func TestAgent_NeedsOnlyTheIdentitiesOfItsRules(t *testing.T) {
	one, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
	two := startMember(t, o)
	two.becomeAgent(one, "alice")
	must(t, two.shutdown())
	users := filepath.Join(o.Config.DataDir, "agent", "users")
	must(t, os.Mkdir(filepath.Join(users, "empty"), 0o700))
	for _, missing := range []string{"bundle.json", "ca.crt", "client.pem"} {
		partial := filepath.Join(users, "without-"+missing)
		must(t, os.CopyFS(partial, os.DirFS(filepath.Join(users, "alice"))))
		must(t, os.Remove(filepath.Join(partial, missing)))
	}
	two = startMember(t, o)
	if s, err := two.adminClient().Status(testContext(t), new(admin.StatusRequest)); err != nil || len(s.GetAgent().GetUsers()) != 1 {
		t.Errorf("%v, %v; want one user", s, err)
	}
	must(t, two.shutdown())

	must(t, os.Remove(filepath.Join(users, "alice", "client.pem")))
	if _, err := Open(t.Context(), o); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "delete "+filepath.Dir(users)+",") {
		t.Errorf("without the key of a rule: %v; want advice that spares kept/", err)
	}
	must(t, errors.Join(os.RemoveAll(filepath.Dir(users)), os.Mkdir(filepath.Dir(users), 0o700)))
	startMember(t, o).wantLoggedOut()
}

// awaitKept waits until the status shows n kept directories, none of them temporary.
func (m *testMember) awaitKept(n int) (kept []*admin.KeptData) {
	m.t.Helper()
	m.awaitStatus(func(s *admin.StatusResponse) error {
		kept = s.Kept
		if len(kept) != n || slices.ContainsFunc(kept, (*admin.KeptData).GetTemporary) {
			return fmt.Errorf("kept are %v", kept)
		}
		return nil
	})
	return kept
}

func (m *testMember) wantLoggedOut() {
	m.t.Helper()
	if _, err := m.client.Put(testContext(m.t), "k", "lost"); err == nil || !strings.Contains(err.Error(), "logged out") {
		m.t.Fatalf("a put after the logout: %v", err)
	}
}
