// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// All machines have the same ports, each at its own address.
const clientPort, peerPort, caPort = ":27379", ":27380", ":27381"

// machine is a disk, an address, and the cleatd that runs there. Nothing restarts it
// but an event.
type machine struct {
	fleet *fleet
	label string // in events and file names
	name  string // of its member
	host  string // "": it has no network

	settings        string // further lines of its settings file
	electionTimeout string // "": a short one

	empty    bool // it has had no identity since it got its disk
	mayFound bool // since then, something has asked it to create a cluster

	process *exec.Cmd
	exited  chan struct{} // closed when the process has exited
	join    []string      // the setting when the process started
}

func (m *machine) String() string { return m.label }

func (m *machine) path(suffix string) string { return m.fleet.path(m.label + suffix) }

func (m *machine) dataDir() string { return m.path("") }

// writeSettings writes the settings file, and returns its path.
func (m *machine) writeSettings() string {
	f := m.fleet
	f.allowBootstrap()
	text := fmt.Sprintf("name = %q\ndata-dir = %q\nsocket = %q\nreserve-bytes = 1048576\n", m.name, m.dataDir(), m.path(".sock"))
	if m.host == "" {
		text += "election-timeout = \"50ms\"\nlisten-client = \"127.0.0.1:0\"\nlisten-peer = \"127.0.0.1:0\"\nlisten-ca = \"127.0.0.1:0\"\n"
	} else {
		text += fmt.Sprintf("election-timeout = %q\nadvertise = %q\nlisten-client = %q\nlisten-peer = %q\nlisten-ca = %q\non-removal = %q\n",
			cmp.Or(m.electionTimeout, "200ms"), m.host, m.host+clientPort, m.host+peerPort, m.host+caPort, f.onRemoval)
	}
	if m.host != "" && len(f.join) > 0 {
		text += fmt.Sprintf("cluster-token-file = %q\njoin = [\"%s\"]\n", f.path("token"), strings.Join(f.join, peerPort+`", "`)+peerPort)
	}
	f.must(os.WriteFile(m.path(".toml"), []byte(text+m.settings), 0o600))
	return m.path(".toml")
}

// launch starts cleatd and does not wait for it.
func (m *machine) launch() {
	log, err := os.OpenFile(m.path(".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	m.fleet.must(err)
	defer log.Close()
	process, exited := exec.Command(m.fleet.program("cleatd"), "--config", m.writeSettings()), make(chan struct{})
	process.Stdout, process.Stderr = log, log
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	m.fleet.must(process.Start())
	go func() {
		_ = process.Wait() // any exit code is allowed
		close(exited)
	}()
	m.process, m.exited, m.join = process, exited, m.fleet.join
}

func (m *machine) runs() bool {
	select {
	case <-m.exited:
		return false
	default:
		return m.process != nil
	}
}

func (m *machine) signal(s syscall.Signal) {
	if m.runs() {
		_ = m.process.Process.Signal(s) // it may have exited since
	}
}

func (m *machine) kill() {
	if m.runs() {
		m.signal(syscall.SIGKILL)
		<-m.exited
	}
}

// stop sends SIGTERM, and SIGKILL if the process takes long.
func (m *machine) stop() {
	if !m.runs() {
		return
	}
	m.signal(syscall.SIGTERM)
	select {
	case <-m.exited:
	case <-time.After(patience):
		m.kill()
	}
}

// freeze pauses the process until thaw, so that its files do not change.
func (m *machine) freeze() (thaw func()) {
	testprocess.Eventually(m.fleet.t, "machine "+m.label+" pauses", func() error {
		if !m.runs() {
			return nil
		}
		m.signal(syscall.SIGSTOP)
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", m.process.Process.Pid)) // the pattern is valid
		for _, thread := range threads {
			if stat, err := os.ReadFile(thread); err != nil || !strings.Contains(string(stat), ") T ") {
				return fmt.Errorf("%s: %q, %v", thread, stat, err)
			}
		}
		return nil
	})
	return func() { m.signal(syscall.SIGCONT) }
}

func (m *machine) log() string {
	text, _ := os.ReadFile(m.path(".log")) // missing before the first start
	return string(text)
}

// ctl runs cleatctl on the machine's socket.
func (m *machine) ctl(args ...string) (string, error) {
	return m.command("cleatctl", append([]string{"--socket", m.path(".sock"), "--command-timeout", patience.String()}, args...)...)
}

// cleatd runs a command of cleatd with the machine's settings.
func (m *machine) cleatd(command string, args ...string) error {
	_, err := m.command("cleatd", append([]string{command, "--config", m.writeSettings()}, args...)...)
	return err
}

// command runs a program, and returns its standard output. It may be called
// concurrently.
func (m *machine) command(program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(m.fleet.t.Context(), testprocess.Timeout)
	defer cancel()
	c := exec.CommandContext(ctx, m.fleet.program(program), args...)
	c.Env = append(os.Environ(), "XDG_CONFIG_HOME="+m.fleet.dir)
	var stderr strings.Builder
	c.Stderr = &stderr
	output, err := c.Output()
	m.fleet.checkPanic(fmt.Sprint(program, args), stderr.String())
	if err != nil {
		err = fmt.Errorf("%s on %s: %w: %s", program, m, err, &stderr)
	}
	return string(output), err
}

// call makes a request on a new connection, so that it fails at once if the member is
// down.
func call[R any](m *machine, limit time.Duration, request func(context.Context, *grpc.ClientConn) (R, error)) (R, error) {
	conn, err := grpc.NewClient("unix://"+m.path(".sock"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	m.fleet.must(err)
	defer conn.Close()
	ctx, cancel := context.WithTimeout(m.fleet.t.Context(), limit)
	defer cancel()
	return request(ctx, conn)
}

func (m *machine) status() (*admin.StatusResponse, error) {
	return call(m, time.Second, func(ctx context.Context, conn *grpc.ClientConn) (*admin.StatusResponse, error) {
		return admin.NewAdminClient(conn).Status(ctx, &admin.StatusRequest{})
	})
}

func (m *machine) members() ([]*etcdserverpb.Member, error) {
	r, err := call(m, time.Second, func(ctx context.Context, conn *grpc.ClientConn) (*etcdserverpb.MemberListResponse, error) {
		return etcdserverpb.NewClusterClient(conn).MemberList(ctx, &etcdserverpb.MemberListRequest{})
	})
	return r.GetMembers(), err
}

func (m *machine) put(key string) error {
	_, err := call(m, time.Second, func(ctx context.Context, conn *grpc.ClientConn) (*etcdserverpb.PutResponse, error) {
		return etcdserverpb.NewKVClient(conn).Put(ctx, &etcdserverpb.PutRequest{Key: []byte(key), Value: []byte(valueOf(key))})
	})
	return err
}

func valueOf(key string) string { return "value of " + key }

// content is the keys that have their right values at a member, and who it is.
type content struct {
	keys map[string]bool
	identity
}

func (m *machine) read(serializable bool) (content, error) {
	r, err := call(m, time.Second, func(ctx context.Context, conn *grpc.ClientConn) (*etcdserverpb.RangeResponse, error) {
		return etcdserverpb.NewKVClient(conn).Range(ctx, &etcdserverpb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Serializable: serializable})
	})
	c := content{map[string]bool{}, identity{hex(r.GetHeader().GetClusterId()), hex(r.GetHeader().GetMemberId())}}
	for _, kv := range r.GetKvs() {
		c.keys[string(kv.Key)] = string(kv.Value) == valueOf(string(kv.Key))
	}
	return c, err
}

// identity is the IDs in member.json.
type identity struct {
	Cluster string `json:"cluster_id"`
	Member  string `json:"member_id"`
}

// identityOf returns the zero value for a directory without a member.
func identityOf(dir string) (id identity) {
	text, _ := os.ReadFile(filepath.Join(dir, "member.json"))
	_ = json.Unmarshal(text, &id)
	return id
}

func hex(id uint64) string { return fmt.Sprintf("%016x", id) }

func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// copyDir replaces a directory by a copy of another, which may be missing. The copy
// is sparse, because the raft log is preallocated.
func (f *fleet) copyDir(from, to string) {
	f.must(os.RemoveAll(to))
	if !exists(from) {
		return
	}
	if output, err := exec.Command("cp", "-a", "--sparse=always", from, to).CombinedOutput(); err != nil {
		f.t.Fatalf("copy %s: %v: %s", from, err, output)
	}
}
