// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/support/unraced"
)

// TestMain runs main if CLEAT_TEST_MAIN=1 is set, so that the tests can start
// the test binary as cleatd. With CLEAT_TEST_CALL it is a client of that socket.
func TestMain(m *testing.M) {
	if path := os.Getenv("CLEAT_TEST_CALL"); path != "" {
		callSocket(path)
		return
	}
	if os.Getenv("CLEAT_TEST_MAIN") == "1" {
		main()
		return
	}
	os.Exit(m.Run())
}

// testTimeout bounds the waits that testprocess does not. It is generous, because no
// test asserts a duration.
const testTimeout = 60 * time.Second

// process is a running cleatd with its standard error.
type process struct {
	*testprocess.Process
	t      *testing.T
	cmd    *exec.Cmd
	socket string
}

// start runs cleatd on dir, or on a new directory.
func start(t *testing.T, dir string, environ []string, args ...string) *process {
	t.Helper()
	args = append([]string{
		"--data-dir", filepath.Join(dir, "data"), "--socket", filepath.Join(dir, "cleat.sock"),
		"--listen-client", "127.0.0.1:0", "--name", "test",
	}, args...)
	p := launch(t, environ, os.Args[0], args...)
	p.socket = filepath.Join(dir, "cleat.sock")
	return p
}

func launch(t *testing.T, environ []string, name string, args ...string) *process {
	t.Helper()
	return launchCommand(t, environ, exec.Command(name, args...))
}

// launchCommand runs a command in which the test binary is cleatd. It discards the standard
// output, so that a test finds only what cleatd has written to its standard error.
func launchCommand(t *testing.T, environ []string, cmd *exec.Cmd) *process {
	t.Helper()
	cmd.Env = append(append(os.Environ(), "CLEAT_TEST_MAIN=1", "CLEATD_INIT_IF_EMPTY=true"), environ...)
	cmd.Stdout = io.Discard
	p := &process{Process: testprocess.Start(t, cmd), t: t, cmd: cmd}
	t.Cleanup(p.Kill) // it has exited already if all went well
	return p
}

// await returns the first match of pattern on standard error.
func (p *process) await(pattern string) []string {
	p.t.Helper()
	return p.Await(p.t, pattern, 1)
}

func (p *process) ready() *process {
	p.t.Helper()
	p.await(`msg=ready`)
	return p
}

// end sends a signal and returns the exit code.
func (p *process) end(s os.Signal) int {
	p.t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		p.t.Fatal(err)
	}
	return p.code()
}

func (p *process) code() int {
	p.t.Helper()
	return p.AwaitExit(p.t)
}

func (p *process) client() *clientv3.Client {
	p.t.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{"unix://" + p.socket}, DialTimeout: testTimeout})
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { _ = c.Close() })
	return c
}

func limited(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

// The watchdog sends SIGABRT. The exit code must not be 2, with which systemd
// does not restart.
func TestExit_CrashEndsWithASignal(t *testing.T) {
	unraced.Skip(t, "Go cannot print all stacks if the signal finds the race detector at work")
	p := start(t, t.TempDir(), nil).ready()
	if code := p.end(syscall.SIGABRT); code != -1 {
		t.Errorf("exit code %d", code)
	}
	p.await(`SIGABRT: abort[^$]*goroutine 1 `)
}

func TestSignal_StopsInOrderWithoutLoss(t *testing.T) {
	dir := t.TempDir()
	p := start(t, dir, nil).ready()
	if _, err := p.client().Put(limited(t), "foo", "bar"); err != nil {
		t.Fatal(err)
	}
	if code := p.end(syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d after SIGTERM", code)
	}
	if _, err := os.Stat(p.socket); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the socket is left behind: %v", err)
	}
	again := start(t, dir, nil).ready()
	r, err := again.client().Get(limited(t), "foo")
	if err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != "bar" || r.Header.Revision != 2 {
		t.Errorf("after a restart: %+v %v", r, err)
	}
}

func TestExit_UsageErrorsAreCodeTwoAndOneLine(t *testing.T) {
	dir := t.TempDir()
	bad := filepath.Join(dir, "bad.toml")
	if err := os.WriteFile(bad, []byte("data-dri = \"/x\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	start(t, filepath.Join(dir, "stopped"), nil).ready().end(syscall.SIGTERM)
	stopped, newer := filepath.Join(dir, "stopped", "data"), filepath.Join(dir, "newer")
	copyAsFormat(t, stopped, newer, "99")
	for name, c := range map[string]struct {
		env  []string
		args []string
		want string
	}{
		"an unknown key":    {args: []string{"--config", bad}, want: `unknown setting "data-dri"`},
		"a missing file":    {args: []string{"--config", bad + "x"}, want: "no such file"},
		"an unknown flag":   {args: []string{"--nmae", "x"}, want: "nmae"},
		"an argument":       {args: []string{"start"}, want: `unexpected argument "start"`},
		"a bad value":       {args: []string{"--max-txn-ops", "many"}, want: "max-txn-ops"},
		"a bad variable":    {env: []string{"CLEATD_RAFT_LOG=tape"}, want: `variable CLEATD_RAFT_LOG: "tape" is neither wal nor boltdb`},
		"a newer directory": {args: []string{"--data-dir", newer}, want: newer + " has format 99, but this cleatd supports only 1: install a newer cleatd"},
		"another raft log": {args: []string{"--data-dir", stopped, "--raft-log", "boltdb"},
			want: stopped + ` was created with raft-log = "wal", but the setting is "boltdb": change the setting back`},
	} {
		t.Run(name, func(t *testing.T) {
			p := start(t, filepath.Join(t.TempDir(), "d"), c.env, c.args...)
			if got := p.code(); got != 2 {
				t.Errorf("exit code %d, want 2", got)
			}
			// A first start has already created its data directory, and some cases override a flag.
			said := regexp.MustCompile(`^time=\S+ level=\w+ msg="(data directory created|only the last value).*\n`).ReplaceAllString(p.String(), "")
			if !strings.HasPrefix(said, "cleatd: ") || !strings.Contains(said, c.want) ||
				strings.Count(said, "\n") != 1 || !strings.HasSuffix(said, "\n") {
				t.Errorf("standard error %q, want one line with %q", said, c.want)
			}
		})
	}
	start(t, filepath.Join(dir, "stopped"), nil).ready() // the refusals left it as it was
}

// The other process may be about to exit, so systemd must try again.
func TestExit_WhatIsInUseIsCodeOne(t *testing.T) {
	dir := t.TempDir()
	running := start(t, dir, nil).ready()
	for want, args := range map[string][]string{
		"in use by another process (pid ": {"--data-dir", filepath.Join(dir, "data")},
		"address already in use":          {"--listen-client", running.await(`client=(\S+)`)[1]},
		"another process listens":         {"--socket", running.socket},
	} {
		if p := start(t, t.TempDir(), nil, args...); p.code() != 1 || !strings.Contains(p.String(), want) {
			t.Errorf("exit code %d after %q, want 1 after %q", p.code(), p.String(), want)
		}
	}
}

func TestStart_WaitsForItsAddress(t *testing.T) {
	dir := t.TempDir()
	notified := listenNotify(t, filepath.Join(dir, "notify"))
	p := start(t, dir, []string{"NOTIFY_SOCKET=" + filepath.Join(dir, "notify")}, "--listen-client", "192.0.2.1:2379")
	p.await("waiting for an address")
	notified.await("STATUS=starting: waiting for listen-client")
	if code := p.end(syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d after SIGTERM", code)
	}
}

// copyAsFormat copies a data directory and changes its format number.
func copyAsFormat(t *testing.T, from, to, format string) {
	t.Helper()
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(to, "member.json")
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	raw = regexp.MustCompile(`"format": \d+`).ReplaceAll(raw, []byte(`"format": `+format))
	if err := os.WriteFile(path, raw, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestSystemd_IsNotifiedOfReadinessWatchdogReloadAndStop(t *testing.T) {
	dir := t.TempDir()
	notified := listenNotify(t, filepath.Join(dir, "notify"))
	config := filepath.Join(dir, "cleatd.toml")
	write := func(text string) {
		if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("log-level = \"info\"\n")
	p := start(t, dir, []string{"NOTIFY_SOCKET=" + filepath.Join(dir, "notify"), "WATCHDOG_USEC=200000"}, "--config", config)
	notified.await("READY=1\nSTATUS=leader of cluster ")
	notified.await("WATCHDOG=1")

	write("log-level = \"debug\"\nelection-timeout = \"7s\"\n")
	signal := func() {
		if err := p.cmd.Process.Signal(syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
	}
	signal()
	notified.await("RELOADING=1\nMONOTONIC_USEC=")
	notified.await("READY=1")
	p.await(`msg="configuration reloaded".*DEBUG`)
	p.await(`changes only at the next restart.*setting=election-timeout old=500ms new=7s`)

	write("log-level = \"loud\"\n")
	signal()
	p.await(`configuration reload failed.*loud`)
	if _, err := p.client().Put(limited(t), "foo", "bar"); err != nil {
		t.Errorf("after a refused reload: %v", err)
	}
	if code := p.end(syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d", code)
	}
	notified.await("STOPPING=1")
}

// freeAddress returns an unused address, because systemd-socket-activate does
// not accept port 0.
func freeAddress(t *testing.T) string {
	t.Helper()
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer free.Close()
	return free.Addr().String()
}

func TestDataDir_RefusesStateOfAnotherCluster(t *testing.T) {
	dir := t.TempDir()
	if code := start(t, dir, nil).ready().end(syscall.SIGTERM); code != 0 {
		t.Fatalf("exit code %d", code)
	}
	path := filepath.Join(dir, "data", "member.json")
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	other := regexp.MustCompile(`"cluster_id": "[0-9a-f]+"`).ReplaceAll(raw, []byte(`"cluster_id": "00000000000000aa"`))
	if err := os.WriteFile(path, other, 0o600); err != nil {
		t.Fatal(err)
	}
	p := start(t, dir, nil)
	if got := p.code(); got != 2 {
		t.Errorf("exit code %d, want 2", got)
	}
	p.await(`member.json names cluster 00000000000000aa, the state belongs to cluster`)
	if err := os.WriteFile(path, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	start(t, dir, nil).ready()
}

func TestDataDir_RefusesAMissingLog(t *testing.T) {
	dir := t.TempDir()
	p := start(t, dir, nil).ready()
	if _, err := p.client().Put(limited(t), "foo", "bar"); err != nil {
		t.Fatal(err)
	}
	p.end(syscall.SIGTERM)
	if err := os.RemoveAll(filepath.Join(dir, "data", "raft")); err != nil {
		t.Fatal(err)
	}
	p = start(t, dir, nil)
	if got := p.code(); got == 0 || got == -1 {
		t.Errorf("exit code %d with a state but no log", got)
	}
	if said := p.String(); !strings.Contains(said, "raft") {
		t.Errorf("the message does not name the log: %s", said)
	}
}

// A read of /proc/self/mem at offset 0 fails with EIO.
func TestExit_ReadErrorIsCodeOne(t *testing.T) {
	agent := t.TempDir()
	if err := os.MkdirAll(agent+"/data/agent", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/proc/self/mem", agent+"/data/agent/agent.json"); err != nil {
		t.Fatal(err)
	}
	for _, p := range []*process{
		start(t, t.TempDir(), nil, "--config", "/proc/self/mem"),
		start(t, t.TempDir(), nil, "--auth-token", "jwt,priv-key=/proc/self/mem,sign-method=RS256"),
		start(t, agent, nil),
	} {
		if p.code() != 1 || !strings.Contains(p.String(), "input/output error") || strings.Contains(p.String(), "log in again") {
			t.Errorf("exit code %d after %q", p.code(), p.String())
		}
	}
}
