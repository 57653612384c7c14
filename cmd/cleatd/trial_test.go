// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcdversion "go.etcd.io/etcd/api/v3/version"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

// etcdLink returns a link named etcd to the test binary.
func etcdLink(t *testing.T) string {
	t.Helper()
	link := filepath.Join(t.TempDir(), "etcd")
	self, err := os.Executable()
	if err == nil {
		err = os.Symlink(self, link)
	}
	if err != nil {
		t.Fatal(err)
	}
	return link
}

// startTrial uses the data directory of start.
func startTrial(t *testing.T, dir string, environ []string, urls string) *process {
	t.Helper()
	p := launch(t, environ, etcdLink(t), "--data-dir", filepath.Join(dir, "data"), "--listen-client-urls", urls, "--bcrypt-cost=4")
	p.socket = filepath.Join(dir, "data", "cleat.sock")
	return p
}

func (p *process) trialURL() string {
	p.t.Helper()
	return "http://" + p.await(`msg=ready .*client=(127\.0\.0\.1:\d+)`)[1]
}

func dialTrial(t *testing.T, url, user, password string) *clientv3.Client {
	t.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Username: user, Password: password, DialTimeout: testTimeout, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func TestTrial_ServesPlaintextOnLoopbackAndSurvivesAKill(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("x", 110)) // too long for a socket's address
	socket := "unix://" + filepath.Join(t.TempDir(), "s")
	credentials := t.TempDir()
	environ := []string{"CLEATD_CONFIG=/nonexistent", "CREDENTIALS_DIRECTORY=" + credentials} // either stops a regular member
	if err := os.WriteFile(filepath.Join(credentials, "cleatd.agent-token"), []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	p := startTrial(t, dir, environ, "http://0.0.0.0:0,"+socket)
	url := p.trialURL()
	p.await(`127.0.0.1 replaces the wildcard address`)
	p.await(`ready to serve client requests`) // for which test rigs wait
	c := dialTrial(t, url, "", "")
	if _, err := c.Put(limited(t), "foo", "bar"); err != nil {
		t.Fatal(err)
	}
	if list, err := c.MemberList(limited(t)); err != nil || !slices.Equal(list.Members[0].ClientURLs, []string{url, socket}) {
		t.Errorf("members: %v, %v", list, err)
	}
	if _, err := os.Stat(p.socket); err != nil {
		t.Error(err)
	}
	p.end(syscall.SIGKILL)

	p = startTrial(t, dir, environ, socket).ready()
	if got, err := dialTrial(t, socket, "", "").Get(limited(t), "foo"); err != nil || got.Count != 1 {
		t.Errorf("after the restart: %v, %v", got, err)
	}
	if code := p.end(syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d", code)
	}
}

func TestTrial_CallersHaveNoNameAndNoPrivilege(t *testing.T) {
	socket := "unix://" + filepath.Join(t.TempDir(), "s")
	p := startTrial(t, t.TempDir(), nil, "http://127.0.0.1:0,"+socket)
	url, ctx := p.trialURL(), limited(t)
	c := dialTrial(t, url, "", "")
	_, added := c.UserAdd(ctx, "root", "secret")
	_, granted := c.UserGrantRole(ctx, "root", "root")
	_, enabled := c.AuthEnable(ctx)
	if err := errors.Join(added, granted, enabled); err != nil {
		t.Fatal(err)
	}
	for _, url := range []string{url, socket} {
		c := dialTrial(t, url, "", "")
		if _, err := c.Put(ctx, "foo", "bar"); !errors.Is(err, rpctypes.ErrUserEmpty) {
			t.Errorf("%s without a password: %v", url, err)
		}
		if _, err := admin.NewAdminClient(c.ActiveConnection()).Invite(ctx, new(admin.InviteRequest)); status.Code(err) != codes.Unimplemented {
			t.Errorf("admin service at %s: %v", url, err)
		}
		if _, err := dialTrial(t, url, "root", "secret").Put(ctx, "foo", "bar"); err != nil {
			t.Errorf("%s with a password: %v", url, err)
		}
	}
	for _, c := range []struct{ method, path, host, origin, want string }{
		{"GET", "/health", "localhost", "", `"health":"true"`},
		{"GET", "/health", "0.0.0.0:1", "", `"health":"true"`},
		{"GET", "/health", "site.example", "", "use 127.0.0.1"},
		{"GET", "/debug/pprof/", "localhost", "", "only the administrator"},
		{"POST", "/v3/kv/range", "localhost", "", "user name is empty"},
		{"POST", "/v3/kv/range", "localhost", "http://site.example", "cross-origin"},
	} {
		request, _ := http.NewRequestWithContext(ctx, c.method, url+c.path, strings.NewReader(`{"key":"Zm9v"}`)) // it is valid
		request.Host = c.host
		request.Header.Set("Origin", c.origin)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(response.Body)
		if errors.Join(err, response.Body.Close()) != nil || !strings.Contains(string(body), c.want) {
			t.Errorf("%v: %s, %v", c, body, err)
		}
	}
	_, err := admin.NewAdminClient(p.client().ActiveConnection()).Join(ctx, new(admin.JoinRequest))
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "trial") {
		t.Errorf("join: %v", err)
	}
	_, err = admin.NewFollowClient(p.client().ActiveConnection()).State(ctx, new(admin.FollowStateRequest))
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "trial") {
		t.Errorf("follow: %v", err)
	}
}

func TestTrial_ARefusedVariableStartsNoRegularMember(t *testing.T) {
	for _, variable := range []string{"ETCD_CERT_FILE=/server.crt", "ETCD_INITIAL_CLUSTER_STATE=existing"} {
		dir := filepath.Join(t.TempDir(), "data")
		p := launch(t, []string{variable}, etcdLink(t), "--data-dir", dir)
		p.await(`cannot run as a trial`)
		if _, err := os.Stat(dir); p.code() != 2 || err == nil {
			t.Errorf("%s: exit code %d, data directory: %v", variable, p.code(), err)
		}
	}
}

func TestTrial_NeverOpensWhatARegularMemberHasUsed(t *testing.T) {
	dir := t.TempDir()
	startTrial(t, dir, nil, "http://127.0.0.1:0").ready().end(syscall.SIGTERM)
	start(t, dir, nil).ready().end(syscall.SIGTERM)
	p := startTrial(t, dir, nil, "http://127.0.0.1:0")
	p.await(`never served in plaintext`)
	if p.code() != 2 {
		t.Errorf("exit code %d", p.code())
	}
	// Without a flag that only etcd has, the directory is cleatd's, which checks this setting.
	launch(t, nil, etcdLink(t), "--data-dir", filepath.Join(dir, "data"), "--log-level=fatal").await(`flag --log-level`)
}

func TestTrial_NeedsTheNameAndOneLocalMember(t *testing.T) {
	for program, url := range map[string]string{os.Args[0]: "http://127.0.0.1:0", etcdLink(t): "http://192.0.2.1:0"} {
		p := launch(t, nil, program, "--data-dir", t.TempDir(), "--listen-client-urls", url)
		p.await(`--listen-client-urls is a flag of etcd; set listen-client`)
		if p.code() != 2 {
			t.Errorf("%s: exit code %d", program, p.code())
		}
	}
}

func TestTrial_PrintsVersionAndHelpAsTestRigsReadThem(t *testing.T) {
	for flag, want := range map[string]string{"--version": "^etcd Version: " + etcdversion.Version + "\n", "--help": "\n  --unsafe-no-fsync\n"} {
		command := exec.Command(etcdLink(t), flag)
		command.Env = append(os.Environ(), "CLEAT_TEST_MAIN=1")
		if out, err := command.Output(); err != nil || !strings.Contains("^"+string(out), want) {
			t.Errorf("%s: %s, %v", flag, out, err)
		}
	}
}
