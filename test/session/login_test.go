// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// remoteMachine is a user's machine without a member.
type remoteMachine struct{ config string }

func (m remoteMachine) ctl(t testing.TB, line string) (stdout, stderr string, ok bool) {
	t.Helper()
	run := exec.Command(program(t, cleatctl), strings.Fields(line)...)
	run.Env = append(run.Environ(), "XDG_CONFIG_HOME="+m.config, "XDG_RUNTIME_DIR=/nonexistent")
	var out, errText bytes.Buffer
	run.Stdout, run.Stderr = &out, &errText
	err := run.Run()
	return out.String(), errText.String(), err == nil
}

func (m remoteMachine) must(t testing.TB, line string) string {
	t.Helper()
	stdout, stderr, ok := m.ctl(t, line)
	if !ok {
		t.Fatalf("cleatctl %s: %s", line, stderr)
	}
	return stdout
}

// createToken returns the arguments of cleatctl that a user types to log in.
func (m member) createToken(t testing.TB, flags string) string {
	t.Helper()
	line, found := strings.CutPrefix(strings.TrimSpace(m.must(t, "token create "+flags)), "cleatctl ")
	if !found {
		t.Fatalf("token create printed %q", line)
	}
	return line
}

func startWithCA(t testing.TB, flags ...string) member {
	return startCleatd(t, append(append(joinable, "--listen-ca=127.0.0.1:0"), flags...)...)
}

func TestLogin_UserHasItsRole(t *testing.T) {
	t.Parallel()
	m, alice := startWithCA(t), remoteMachine{t.TempDir()}
	for _, line := range []string{
		"role add app", "role grant-permission app readwrite app/ --prefix", "user add root --no-password", "user grant-role root root", "auth enable",
	} {
		m.must(t, line)
	}
	login := m.createToken(t, "--client alice --role app")
	if out := alice.must(t, login+" --context prod"); !strings.HasPrefix(out, "Saved context prod: user alice at https://127.0.0.1:") {
		t.Errorf("login printed %q", out)
	}
	if got := alice.must(t, "put app/k v"); got != "OK\n" {
		t.Errorf("put: %q", got)
	}
	if got := m.must(t, "get app/k --print-value-only"); got != "v\n" {
		t.Errorf("get at the member's socket: %q", got)
	}
	if _, stderr, ok := alice.ctl(t, "put other v"); ok || !strings.Contains(stderr, "permission denied\ncleatctl: user alice may not write") {
		t.Errorf("put without permission: %v, %q", ok, stderr)
	}
	before := alice.must(t, "context show")
	if !strings.Contains(before, "renews at:") {
		t.Errorf("context show printed %q", before)
	}
	if out := alice.must(t, "renew --all"); !strings.HasPrefix(out, "Context prod: not due before ") {
		t.Errorf("renew --all printed %q", out)
	}
	if out := alice.must(t, "renew --force"); !strings.HasPrefix(out, "Context prod: renewed, valid until ") {
		t.Errorf("renew --force printed %q", out)
	}
	if after := alice.must(t, "context show"); after == before || alice.must(t, "get app/k --print-value-only") != "v\n" {
		t.Errorf("after the renewal:\n%s", after)
	}
	if status := m.must(t, "token list"); !strings.Contains(status, "used up, client, 0") || !strings.Contains(status, ", alice, ") {
		t.Errorf("tokens: %s", status)
	}
	alice.must(t, "logout")
	if _, stderr, ok := alice.ctl(t, "get app/k"); ok || !strings.Contains(stderr, "no member on this machine") {
		t.Errorf("after the logout: %v, %q", ok, stderr)
	}
	if left, err := filepath.Glob(filepath.Join(alice.config, "cleat", "contexts", "*")); err != nil || len(left) != 0 {
		t.Errorf("contexts that are left: %q, %v", left, err)
	}
}

func TestLogin_NamesTheReasonOfARefusal(t *testing.T) {
	t.Parallel()
	m, other, bob := startWithCA(t), startWithCA(t, "--name=other"), remoteMachine{t.TempDir()}
	good := m.createToken(t, "--client bob")
	address := good[strings.LastIndex(good, " ")+1:]
	foreign := other.createToken(t, "--client bob")
	elsewhereAddress := foreign[strings.LastIndex(foreign, " ")+1:]
	revoked, joining, short := m.createToken(t, "--client bob"), strings.Fields(m.must(t, "invite"))[3], m.createToken(t, "--client bob --ttl 1s")
	m.must(t, "token revoke "+strings.Fields(revoked)[2])
	testprocess.Eventually(t, "the token expires", func() error {
		if tokens := m.must(t, "token list"); !strings.Contains(tokens, "expired") {
			return fmt.Errorf("%s", tokens)
		}
		return nil
	})
	for _, c := range []struct{ name, line, want string }{
		{"a token of another cluster", strings.Replace(foreign, elsewhereAddress, address, 1), "has not the root that the token names"},
		{"the address of another cluster", strings.Replace(good, address, elsewhereAddress, 1), "has not the root that the token names"},
		{"a revoked token", revoked, "the token was revoked"},
		{"an expired token", short, "the token expired"},
		{"a join token", "login --token " + joining + " " + address, "the token is for something else"},
		{"a truncated token", "login --token " + strings.Fields(good)[2][:80] + " " + address, "it may be cut off"},
		{"no member at the address", strings.Replace(good, address, testprocess.ClosedAddress(t), 1), "connection refused"},
		{"the client port", strings.Replace(good, address, m.client, 1), "log in at " + m.client},
	} {
		t.Run(c.name, func(t *testing.T) {
			stdout, stderr, ok := bob.ctl(t, c.line)
			if ok || stdout != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, c.want) {
				t.Errorf("%q, %q", stdout, stderr)
			}
		})
	}
	if _, stderr, ok := m.ctl(t, "token create --client eve --role none"); ok || !strings.Contains(stderr, "no token was created: role none") {
		t.Errorf("an unknown role: %v, %q", ok, stderr)
	}
	if users := m.must(t, "user list"); strings.Contains(users, "eve") {
		t.Errorf("users: %s", users)
	}
	// The refusals have not used up the token.
	bob.must(t, good)
	if _, stderr, ok := bob.ctl(t, good+" --context again"); ok || !strings.Contains(stderr, "the token is used up") {
		t.Errorf("a second login: %v, %q", ok, stderr)
	}
	if _, stderr, ok := bob.ctl(t, m.createToken(t, "--client eve")); ok || !strings.Contains(stderr, "replace it with --force") {
		t.Errorf("login over an existing context: %v, %q", ok, stderr)
	}
}

// A program that uses etcd's client keeps writing while its certificate is renewed
// several times, on old and new connections, and no request fails.
func TestRenewal_ProgramsKeepWorking(t *testing.T) {
	t.Parallel()
	m, machine := startWithCA(t), remoteMachine{t.TempDir()}
	machine.must(t, m.createToken(t, "--client app --cert-ttl 10s")+" --context app")
	bundle, err := client.Load(filepath.Join(machine.config, "cleat", "contexts", "app"))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout+time.Duration(*renewals)*10*time.Second)
	defer cancel()
	var writers sync.WaitGroup
	var puts atomic.Int64
	config := clientv3.Config{Endpoints: bundle.Endpoints(), TLS: bundle.TLS(), DialTimeout: testprocess.Timeout, Logger: zap.NewNop()}
	for _, settings := range []clientv3.Config{config, {
		Endpoints: bundle.Endpoints(), DialTimeout: testprocess.Timeout, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithTransportCredentials(bundle.Credentials())},
	}} {
		writers.Go(func() { puts.Add(putUntilDone(t, ctx, settings)) })
	}
	certificates := 0
	if err := bundle.Keep(ctx, func(_ *client.Bundle, err error) {
		if err != nil {
			t.Errorf("renew: %v", err)
		}
		certificates++
		if certificates == *renewals {
			cancel()
		}
	}); err != nil {
		t.Error(err)
	}
	writers.Wait()
	if certificates != *renewals || puts.Load() < int64(*renewals) {
		t.Errorf("%d certificates, %d puts", certificates, puts.Load())
	}
	t.Logf("%d certificates, %d puts", certificates, puts.Load())
}

// putUntilDone puts a key until ctx ends, and returns how often. Every hundred
// requests it opens a new connection.
func putUntilDone(t *testing.T, ctx context.Context, config clientv3.Config) (done int64) {
	for ctx.Err() == nil {
		etcd, err := clientv3.New(config)
		if err != nil {
			t.Errorf("connect: %v", err)
			return done
		}
		for i := 0; i < 100 && ctx.Err() == nil; i++ {
			_, err := etcd.Put(ctx, "k", fmt.Sprint(i))
			if err != nil && ctx.Err() == nil {
				t.Errorf("put: %v", err)
			}
			done++
		}
		_ = etcd.Close() // all requests are done
	}
	return done
}

func TestRenewal_DaemonRenewsAllContexts(t *testing.T) {
	t.Parallel()
	m, machine := startWithCA(t), remoteMachine{t.TempDir()}
	for _, name := range []string{"a", "b"} {
		machine.must(t, m.createToken(t, "--client "+name+" --cert-ttl 10s")+" --context "+name)
	}
	run := exec.Command(program(t, cleatctl), "renew", "--all", "--daemon")
	run.Env = append(run.Environ(), "XDG_CONFIG_HOME="+machine.config)
	daemon := testprocess.Start(t, run)
	daemon.Await(t, "Context a: renewed", 2)
	daemon.Await(t, "Context b: renewed", 2)
	if code := daemon.Stop(); code != 0 {
		t.Errorf("exit code %d", code)
	}
}
