// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// startAgent starts a member, and an agent of its cluster with the user alice.
func startAgent(t testing.TB, flags ...string) (m, agent member) {
	t.Helper()
	m, agent = startWithCA(t, flags...), startWaiting(t, "--name=agent")
	login := m.createToken(t, "--client alice")
	if out := agent.must(t, login+" --agent"); out != "This machine is an agent: root and the group cleat act as user alice of the cluster\n" {
		t.Errorf("login --agent printed %q", out)
	}
	return m, agent
}

func TestScripts_ThroughAnAgent(t *testing.T) {
	for name, path := range clientPrograms {
		t.Run(name, func(t *testing.T) {
			runScripts(t, path, func() []string {
				_, agent := startAgent(t)
				return []string{"--endpoints=unix://" + agent.Socket()}
			})
		})
	}
}

func TestAgent_SaysWhatItIs(t *testing.T) {
	t.Parallel()
	m, agent := startAgent(t)
	for line, want := range map[string][]string{
		"status":      {"agent         agent, of cluster ", "alice, connected to one (" + m.client + ")", "used by       root, @cleat", "No problems found."},
		"doctor":      {"ok ", "1 user connected to the cluster", " 0 faults"},
		"agent list":  {"root, alice, as its roles permit\n@cleat, alice, as its roles permit\n"},
		"member list": {m.client},
	} {
		out := agent.must(t, line)
		for _, text := range want {
			if !strings.Contains(out, text) {
				t.Errorf("%s has no %q:\n%s", line, text, out)
			}
		}
	}
	agent.json(t, "agent list", "")
	agent.json(t, "agent remove @cleat", "")
	agent.must(t, "put k v")
	if out := agent.must(t, "history k"); !strings.Contains(out, " put ") { // a service of cleat that members serve to clients, too
		t.Errorf("history printed %q", out)
	}
	if _, stderr, ok := agent.ctl(t, "member leave"); ok || !strings.Contains(stderr, "this machine has no member") {
		t.Errorf("member leave: %q", stderr)
	}
	for _, line := range []string{"invite", "token list", "cert issue bob", "ca status", "audit", "top --once", "recover --force-new-cluster", "backup list", "backup now", "follow --take-over --force"} {
		if _, stderr, ok := agent.ctl(t, line); ok || !strings.Contains(stderr, "run this on a member, such as one ("+m.client+")") {
			t.Errorf("%s: %q", line, stderr)
		}
	}
}

func TestAgent_BecomesAMemberAgain(t *testing.T) {
	t.Parallel()
	m, agent := startAgent(t)
	agent.must(t, "put k v")
	join, address := m.invite(t, "")
	if out := agent.must(t, join+" --advertise=127.0.0.1 "+address); !strings.HasSuffix(out, "It has caught up and is a voter\n") {
		t.Errorf("join printed %q", out)
	}
	if got := agent.must(t, "get k --print-value-only"); got != "v\n" {
		t.Errorf("after the join: %q", got)
	}

	m, agent = startAgent(t)
	agent.must(t, "put k v")
	agent.must(t, "logout --agent")
	for _, line := range []string{"get k", "put k other", "ls", "status", "invite"} {
		if out, stderr, ok := agent.ctl(t, line); ok || !strings.Contains(out+stderr, "cleatctl init") {
			t.Errorf("%s after the logout: %v, %s%s", line, ok, out, stderr)
		}
	}
	agent.must(t, "init")
	if got := agent.must(t, "get k"); got != "" {
		t.Errorf("the new member has %q", got)
	}
	if _, stderr, ok := agent.ctl(t, "logout --agent"); ok || !strings.Contains(stderr, "no agent") {
		t.Errorf("logout of a member: %q", stderr)
	}
	agent.must(t, "put k v")
	login := m.createToken(t, "--client alice")
	if _, stderr, ok := agent.ctl(t, login+" --agent"); ok || !strings.Contains(stderr, "keys up to revision 2") {
		t.Errorf("login of a member with data: %q", stderr)
	}
	agent.must(t, login+" --agent --discard")
}

// asUser runs a program as another user of the machine.
func asUser(t testing.TB, uid uint32, name string, args ...string) (string, error) {
	t.Helper()
	command := exec.Command(program(t, name), args...)
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	out, err := command.CombinedOutput()
	return string(out), err
}

func TestAgent_ChoosesTheUserByPeerCredentials(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run programs as other users")
	}
	t.Parallel()
	m, agent := startAgent(t)
	if err := os.Chmod(filepath.Dir(agent.Socket()), 0o755); err != nil {
		t.Fatal(err)
	}
	const uid, other = 60234, 60235
	get := func(as uint32) (string, error) {
		return asUser(t, as, etcdctl, "--endpoints=unix://"+agent.Socket(), "get", "app/k", "--print-value-only")
	}
	if out, err := get(uid); err == nil || !strings.Contains(out, "run as root: cleatctl login --agent --for 60234 --token TOKEN HOST:2381") {
		t.Errorf("without a rule: %v, %s", err, out)
	}
	for _, line := range []string{
		"put app/k v", "role add app", "role grant-permission app read app/ --prefix", "user add root --no-password", "user grant-role root root", "auth enable",
	} {
		m.must(t, line)
	}
	agent.must(t, m.createToken(t, "--client web --role app")+" --agent --for 60234")
	if out, err := get(uid); err != nil || out != "v\n" {
		t.Errorf("with a rule: %v, %s", err, out)
	}
	if out, err := asUser(t, uid, etcdctl, "--endpoints=unix://"+agent.Socket(), "put", "app/k", "v"); err == nil || !strings.Contains(out, "permission denied") {
		t.Errorf("a write of a user who may only read: %v, %s", err, out)
	}
	if out, err := get(other); err == nil || !strings.Contains(out, "PermissionDenied") {
		t.Errorf("another user: %v, %s", err, out)
	}
	if _, stderr, ok := agent.ctl(t, "get app/k"); ok || !strings.Contains(stderr, "denied") { // alice has no role
		t.Errorf("root acts as another user than alice: %q", stderr)
	}
	if out, err := asUser(t, uid, cleatctl, "--socket="+agent.Socket(), "agent", "remove", "root"); err == nil || !strings.Contains(out, "only administrators") {
		t.Errorf("a user without rights: %v, %s", err, out)
	}
	watch := exec.Command(program(t, etcdctl), "--endpoints=unix://"+agent.Socket(), "watch", "app/k")
	watch.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	watching := testprocess.Start(t, watch)
	testprocess.Eventually(t, "the watch has begun", func() error {
		m.must(t, "put app/k v")
		if !strings.Contains(watching.String(), "PUT") {
			return errors.New("it has no event")
		}
		return nil
	})
	agent.must(t, "agent remove 60234")
	m.must(t, "put app/k secret")
	if out, err := get(uid); err == nil || !strings.Contains(out, "PermissionDenied") {
		t.Errorf("after the removal: %v, %s", err, out)
	}
	watching.Await(t, "PermissionDenied", 1)
	if strings.Contains(watching.String(), "secret") {
		t.Errorf("a watch goes on after the removal: %s", watching)
	}
	if out := agent.must(t, m.createToken(t, "--client ops --role app")+" --agent"); !strings.HasSuffix(out, "act as user ops of the cluster\n") {
		t.Errorf("another login for root printed %q", out)
	}
	if out := agent.must(t, "get app/k --print-value-only"); out != "secret\n" {
		t.Errorf("root acts as ops and gets %q", out)
	}
}

// Requests wait while the only member restarts.
func TestAgent_OutlivesARestartOfItsMember(t *testing.T) {
	t.Parallel()
	dir := testprocess.TempDir(t)
	address := "--listen-client=" + testprocess.FreeAddress(t)
	flags := []string{"--data-dir=" + dir + "/data", address}
	m, agent := startAgent(t, flags...)
	agent.must(t, "put k v")
	for range 3 {
		m.Stop()
		get := exec.Command(program(t, etcdctl), "--endpoints=unix://"+agent.Socket(), "--command-timeout=1m", "get", "k", "--print-value-only")
		out := new(testprocess.Output)
		get.Stdout, get.Stderr = out, out
		if err := get.Start(); err != nil {
			t.Fatal(err)
		}
		m = startWithCA(t, flags...)
		if err := get.Wait(); err != nil || out.String() != "v\n" {
			t.Errorf("got %q, %v", out, err)
		}
	}
}

// When the member of an agent stops or is killed, requests and watches go on at another.
func TestAgent_GoesOnAtAnotherMember(t *testing.T) {
	t.Parallel()
	dir := testprocess.TempDir(t)
	flags := func(name string) []string {
		return []string{"--name=" + name, "--data-dir=" + filepath.Join(dir, name)}
	}
	one, agent := startAgent(t, flags("one")...)
	members := map[string]member{"one": one}
	for _, name := range []string{"two", "three"} {
		members[name] = startJoined(t, one, flags(name)...)
	}
	testprocess.Eventually(t, "the agent knows all members", func() error {
		if out := agent.must(t, "status --json"); strings.Count(out, "https://127.0.0.1:") != 3 {
			return errors.New(out)
		}
		return nil
	})
	watch := testprocess.Start(t, exec.Command(program(t, etcdctl), "--endpoints=unix://"+agent.Socket(), "watch", "k"))
	put := func(value string) {
		testprocess.Eventually(t, "a write succeeds", func() error {
			if _, stderr, ok := agent.ctl(t, "put k "+value); !ok {
				return errors.New(stderr)
			}
			return nil
		})
	}
	testprocess.Eventually(t, "the watch has begun", func() error {
		put("before")
		if !strings.Contains(watch.String(), "before") {
			return errors.New("it has no event")
		}
		return nil
	})
	for _, end := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		current := regexp.MustCompile(`connected to (\w+) `).FindStringSubmatch(agent.must(t, "status"))[1]
		members[current].Signal(t, end)
		members[current].Wait()
		put(fmt.Sprint("after-", int(end)))
		watch.Await(t, fmt.Sprint("after-", int(end)), 1)
		members[current] = startWithCA(t, flags(current)...)
	}
}

// Another user of the machine keeps a file and a DNS record up to date. Restarts of the
// agent and of the member lose neither.
func TestAgent_ServesRenderAndRegisterOverRestarts(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run programs as other users")
	}
	t.Parallel()
	dir := testprocess.TempDir(t)
	address := "--listen-client=" + testprocess.FreeAddress(t)
	agentFlags := []string{"--data-dir=" + dir + "/agent", "--socket=" + dir + "/s"}
	m, agent := startWithCA(t, "--data-dir="+dir+"/member", address), startWaiting(t, agentFlags...)
	agent.must(t, m.createToken(t, "--client alice")+" --agent")
	const uid = 60234
	agent.must(t, m.createToken(t, "--client web")+" --agent --for 60234 --namespace /app")
	m.must(t, "put /app/port 80")
	save(t, dir, "t", `{{getv "/port"}}`)
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(dir+"/t", 0o644), os.Mkdir(dir+"/out", 0o755), os.Chown(dir+"/out", uid, uid)); err != nil {
		t.Fatal(err)
	}
	start := func(args ...string) *testprocess.Process {
		command := exec.Command(program(t, cleatctl), append([]string{"--socket=" + dir + "/s"}, args...)...)
		command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		return testprocess.Start(t, command)
	}
	start("render", dir+"/t", dir+"/out/file")
	registering := start("register", "web", "127.0.0.1:80", "--check=true", "--interval=100ms")
	registering.Await(t, "Registered web.skydns.local", 1)
	awaitContent(t, dir+"/out/file", "80")

	agent.Stop()
	restarted := testcluster.Member{Dir: dir, Flags: append(agentFlags, "--name=agent")}
	restarted.Launch(t)
	m.must(t, "put /app/port 81")
	awaitContent(t, dir+"/out/file", "81")
	m.Stop()
	m = startWithCA(t, "--data-dir="+dir+"/member", address)
	m.must(t, "put /app/port 82")
	awaitContent(t, dir+"/out/file", "82")
	if record := m.must(t, "get /app/skydns/ --prefix --keys-only"); !strings.Contains(record, "/web/127-0-0-1-80") {
		t.Errorf("the record is %q", record)
	}
	registering.Stop()
	if left := m.must(t, "get /app/skydns/ --prefix"); left != "" || strings.Count(registering.String(), "Registered") != 1 {
		t.Errorf("after the end there is %q, and it printed\n%s", left, registering)
	}
}

// Reads that programs repeat need no member, and show what was written over HTTP, too.
func TestAgent_ServesRepeatedReads(t *testing.T) {
	t.Parallel()
	_, agent := startAgent(t)
	client := agent.Client(t)
	web := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", agent.Socket())
	}}}
	defer web.CloseIdleConnections()
	const counted = `cleat_agent_cached_reads_total{user="alice"} `
	for n := 0; ; n++ {
		value := base64.StdEncoding.EncodeToString(fmt.Append(nil, n))
		response, err := web.Post("http://localhost/v3/kv/put", "application/json", strings.NewReader(`{"key":"aw==","value":"`+value+`"}`))
		if err != nil {
			t.Fatal(err)
		}
		_ = response.Body.Close()
		r, err := client.Get(t.Context(), "k", clientv3.WithSerializable())
		if err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != fmt.Sprint(n) {
			t.Fatalf("got %v, %v after %d was written with status %s", r, err, n, response.Status)
		}
		response, err = web.Get("http://localhost/metrics")
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(response.Body)
		_ = response.Body.Close()
		_, reads, found := strings.Cut(string(text), counted)
		if err != nil || !found {
			t.Fatalf("no %sin %q, %v", counted, text, err)
		}
		if !strings.HasPrefix(reads, "0\n") {
			return
		}
		if n == 1000 {
			t.Fatal("the agent has answered no read itself")
		}
	}
}
