// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/admin"
)

// executed runs cleatd until it exits, and returns its output, its standard
// error and its exit code.
func executed(t *testing.T, environ []string, args ...string) (printed, said string, code int) {
	t.Helper()
	cmd := exec.CommandContext(limited(t), os.Args[0], args...)
	cmd.Env = append(append(os.Environ(), "CLEAT_TEST_MAIN=1"), environ...)
	var out, talk bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &talk
	err := cmd.Run()
	if failed := new(exec.ExitError); err != nil && !errors.As(err, &failed) {
		t.Fatal(err)
	}
	return out.String(), talk.String(), cmd.ProcessState.ExitCode()
}

func writer(t *testing.T, path string) func(string) {
	return func(text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// ExecReload= of the unit runs this command.
func TestReload_FailsWithTheReason(t *testing.T) {
	dir := t.TempDir()
	notified := listenNotify(t, filepath.Join(dir, "notify"))
	config := filepath.Join(dir, "cleatd.toml")
	write := writer(t, config)
	write("log-level = \"info\"\n")
	p := start(t, dir, []string{"NOTIFY_SOCKET=" + filepath.Join(dir, "notify")}, "--config", config).ready()
	reload := func() (string, string, int) {
		t.Helper()
		return executed(t, nil, "reload", "--config", config, "--socket", p.socket)
	}

	write("max-txn-ops = 7\nelection-timeout = \"7s\"\n")
	printed, said, code := reload()
	const want = "max-txn-ops: 7 (was 128)\nelection-timeout: stays 500ms until the next restart, then 7s\n"
	if code != 0 || printed != want || said != "" {
		t.Errorf("code %d, printed %q, said %q; want 0 and %q", code, printed, said, want)
	}
	notified.await("STATUS=reloading")
	notified.await("READY=1\nSTATUS=leader of cluster ")

	write("max-txn-ops = 8\nelection-timeout = \n")
	printed, said, code = reload()
	refusal := "cleatd: configuration reload failed; the previous configuration stays active: configuration: " + config + ":2: "
	if code != 1 || printed != "" || !strings.HasPrefix(said, refusal) || strings.Count(said, "\n") != 1 {
		t.Errorf("code %d, printed %q, said %q; want 1 and %q", code, printed, said, refusal)
	}
	notified.await("READY=1\nSTATUS=leader of cluster ")
	p.await(`level=ERROR msg="configuration reload failed; the previous configuration stays active" cause=.*cleatd.toml:2`)

	write("max-txn-ops = 7\n")
	printed, said, code = reload()
	if code != 0 || printed != "No setting has changed.\n" || said != "" {
		t.Errorf("without changes: code %d, printed %q, said %q", code, printed, said)
	}
	if code := p.end(syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d", code)
	}
	_, said, code = reload()
	if code != 1 || !strings.Contains(said, "cannot connect to cleatd at "+p.socket) || strings.Count(said, "\n") != 1 {
		t.Errorf("without a member: code %d, said %q", code, said)
	}
	_, said, code = executed(t, nil, "reload", "now")
	if code != 2 || !strings.Contains(said, `unexpected argument "now"`) {
		t.Errorf("misused: code %d, said %q", code, said)
	}
}

func TestReload_FollowsTheDropIns(t *testing.T) {
	dir := t.TempDir()
	config, first, second := dir+"/cleatd.toml", dir+"/conf.d/1.toml", dir+"/conf.d/2.toml"
	if err := os.Mkdir(filepath.Dir(first), 0o700); err != nil {
		t.Fatal(err)
	}
	writer(t, config)("max-txn-ops = 5\n")
	writer(t, first)("max-txn-ops = 6\n")
	p := start(t, dir, nil, "--config", config).ready()
	reload := func(want string) {
		t.Helper()
		if printed, said, _ := executed(t, nil, "reload", "--socket", p.socket); !strings.Contains(printed+said, want) {
			t.Errorf("printed %q, said %q; want %q", printed, said, want)
		}
	}
	writer(t, second)("max-txn-ops = 7\n")
	reload("max-txn-ops: 7 (was 6)")
	writer(t, second)("\nmax-txn-ops = 0\n")
	reload(second + ":2: max-txn-ops")
	if err := os.RemoveAll(filepath.Dir(first)); err != nil {
		t.Fatal(err)
	}
	reload("max-txn-ops: 5 (was 7)")
}

func TestReload_MovesTheClientListenerWithoutDroppingClients(t *testing.T) {
	dir := t.TempDir()
	config := filepath.Join(dir, "cleatd.toml")
	write := writer(t, config)
	write("listen-client = \"127.0.0.1:0\"\n")
	p := launch(t, nil, os.Args[0], "--config", config, "--data-dir", filepath.Join(dir, "data"),
		"--socket", filepath.Join(dir, "cleat.sock"), "--name", "test")
	p.socket = filepath.Join(dir, "cleat.sock")
	p.ready()
	alice := p.issue("alice", time.Hour)
	conn := over(t, p.held(alice, "h2"))
	watch := watchFoo(t, conn)
	old := p.address()

	write("listen-client = \"localhost:0\"\n")
	if _, said, code := executed(t, nil, "reload", "--socket", p.socket); code != 0 {
		t.Fatalf("code %d: %s", code, said)
	}
	moved := p.await(`msg="listener moved" listener=client address=(\S+)`)[1]
	if _, err := net.Dial("tcp", old); err == nil {
		t.Error("the old listener is still open")
	}
	fresh := alice.config()
	fresh.ServerName = "localhost"
	fresh.NextProtos = []string{"h2"}
	c, err := tls.Dial("tcp", moved, fresh)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, way := range []*grpc.ClientConn{conn, over(t, c)} {
		if _, err := pb.NewKVClient(way).Put(limited(t), &pb.PutRequest{Key: []byte("foo")}); err != nil {
			t.Error(err)
		}
		if r, err := watch.Recv(); err != nil || len(r.Events) != 1 {
			t.Errorf("the watch from before got %v, %v", r, err)
		}
	}
}

func TestCheck_ListsAllFaultsAndNothingElse(t *testing.T) {
	dir := t.TempDir()
	config := filepath.Join(dir, "cleatd.toml")
	write := writer(t, config)
	write("max-txn-ops = \"many\"\nnmae = \"x\"\n")
	data := []string{"--data-dir", filepath.Join(dir, "data")}
	printed, said, code := executed(t, []string{"CLEATD_RAFT_LOG=tape"}, append([]string{"check", "--config", config}, data...)...)
	lines := strings.Split(strings.TrimSpace(said), "\n")
	if code != 2 || printed != "" || len(lines) != 3 {
		t.Errorf("code %d, printed %q, said %q", code, printed, said)
	}
	for _, want := range []string{`:1: max-txn-ops: "many"`, `:2: unknown setting "nmae"`, `variable CLEATD_RAFT_LOG: "tape"`} {
		if !regexp.MustCompile(`(?m)^cleatd: .*` + regexp.QuoteMeta(want)).MatchString(said) {
			t.Errorf("%s is missing", want)
		}
	}
	write("max-txn-ops = 9\n")
	printed, said, code = executed(t, nil, append([]string{"check", "--config", config}, data...)...)
	if code != 0 || said != "" || printed == "" {
		t.Errorf("a valid configuration: code %d, printed %q, said %q", code, printed, said)
	}
	if _, err := os.Stat(filepath.Join(dir, "data")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("files were created: %v", err)
	}
}

// A member that waits for its admission extends systemd's timeout, ignores
// SIGHUP, and exits with 0 after SIGTERM.
func TestStart_CanBeStoppedWhileItWaits(t *testing.T) {
	dir := t.TempDir()
	one := start(t, filepath.Join(dir, "one"), nil, "--advertise", "127.0.0.1", "--listen-peer", "127.0.0.1:0", "--listen-ca", "127.0.0.1:0").ready()
	conn, err := grpc.NewClient("unix://"+one.socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	invited, err := admin.NewAdminClient(conn).Invite(limited(t), new(admin.InviteRequest))
	if err != nil {
		t.Fatal(err)
	}
	writer(t, filepath.Join(dir, "cleatd.join-token"))(invited.Token + "\n")
	writer(t, filepath.Join(dir, "join"))("127.0.0.1:1\n")
	notified := listenNotify(t, filepath.Join(dir, "notify"))
	two := start(t, filepath.Join(dir, "two"), []string{
		"NOTIFY_SOCKET=" + filepath.Join(dir, "notify"), "CREDENTIALS_DIRECTORY=" + dir,
	})
	two.await(`cannot join the cluster at 127.0.0.1:1`)
	if err := two.cmd.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	notified.await("STATUS=waiting: cannot join the cluster at 127.0.0.1:1: ")
	if code := two.end(syscall.SIGTERM); code != 0 {
		t.Errorf("exit code %d", code)
	}
	notified.await("STOPPING=1")
}
