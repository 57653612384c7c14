// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// timeout is how long a step may take. It is generous because test machines are
// loaded.
const timeout = 60 * time.Second

// member is the data directory and the flags of a member. It outlives the
// member's processes.
type member struct {
	dir     string
	flags   []string
	program string // cleatd of another version; "" for the present one
}

func newMember(t testing.TB, flags ...string) member {
	t.Helper()
	// t.TempDir can be too long for the path of a socket.
	dir, err := os.MkdirTemp("", "cleat")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the data directory is kept: %s", dir)
			return
		}
		_ = os.RemoveAll(dir)
	})
	return member{dir: dir, flags: flags}
}

func (m member) socket() string { return filepath.Join(m.dir, "cleat.sock") }

// process is one run of a member's cleatd.
type process struct {
	member member
	cmd    *exec.Cmd
	exited chan struct{} // closed when the process has exited

	mu      sync.Mutex
	log     bytes.Buffer  // stdout and stderr; guarded by mu
	written chan struct{} // receives a token after each write
}

// launch starts cleatd and does not wait for it.
func (m member) launch(t testing.TB) *process {
	t.Helper()
	p := &process{member: m, exited: make(chan struct{}), written: make(chan struct{}, 1)}
	p.cmd = exec.Command(cmp.Or(m.program, program(t)), append([]string{
		"--name=one", "--data-dir=" + filepath.Join(m.dir, "data"),
		"--socket=" + m.socket(), "--listen-client=127.0.0.1:0",
	}, m.flags...)...)
	p.cmd.Stdout, p.cmd.Stderr = p, p
	// cleatd ends with the test, even if the test is killed.
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = p.cmd.Wait() // ProcessState has the result
		close(p.exited)
	}()
	t.Cleanup(p.kill)
	return p
}

// start starts cleatd and waits until it is ready.
func (m member) start(t testing.TB) *process {
	t.Helper()
	p := m.launch(t)
	if !p.awaitReady(t) {
		t.Fatalf("cleatd exited with %v; its log:\n%s", p.cmd.ProcessState, p.output())
	}
	return p
}

// awaitReady waits until the member is ready or has exited, and reports whether
// it became ready.
func (p *process) awaitReady(t testing.TB) bool {
	t.Helper()
	deadline := time.After(timeout)
	for !p.ready() {
		select {
		case <-p.written:
		case <-p.exited:
			return p.ready()
		case <-deadline:
			t.Fatalf("cleatd is not ready; its log:\n%s", p.output())
		}
	}
	return true
}

func (p *process) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case p.written <- struct{}{}:
	default: // a token is there already
	}
	return p.log.Write(b)
}

func (p *process) output() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

func (p *process) ready() bool { return strings.Contains(p.output(), "msg=ready") }

// kill sends SIGKILL and waits until the process has exited.
func (p *process) kill() {
	_ = p.cmd.Process.Kill() // fails if the process has exited already
	<-p.exited
}

// newClient returns a client that the caller closes before the next process
// starts, so that no request reaches the next one.
func (p *process) newClient(t testing.TB) *clientv3.Client {
	t.Helper()
	c, err := clientv3.New(clientv3.Config{
		Endpoints: []string{"unix://" + p.member.socket()}, DialTimeout: timeout, Logger: zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// issueCertificate issues a client certificate and returns the TLS
// configuration that uses it.
func (m member) issueCertificate(t *testing.T) *tls.Config {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "alice")
	m.ctl(t, "cert", "issue", "alice", "--out", dir)
	certificate, err := tls.LoadX509KeyPair(filepath.Join(dir, "alice.crt"), filepath.Join(dir, "alice.key"))
	if err != nil {
		t.Fatal(err)
	}
	bundle, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(bundle)
	return &tls.Config{Certificates: []tls.Certificate{certificate}, RootCAs: roots}
}

// ctl runs cleatctl on the member's socket and returns its stdout.
func (m member) ctl(t testing.TB, args ...string) string {
	t.Helper()
	c := exec.Command(filepath.Join(filepath.Dir(program(t)), "cleatctl"), append([]string{"--socket", m.socket()}, args...)...)
	var output, stderr bytes.Buffer
	c.Stdout, c.Stderr = &output, &stderr
	if err := c.Run(); err != nil {
		t.Fatalf("cleatctl %s: %v: %s", args[0], err, stderr.String())
	}
	return output.String()
}

func (m member) ctlCommand(args ...string) *exec.Cmd {
	return exec.Command(filepath.Join("..", "..", filepath.Dir(cleatd), "cleatctl"), append([]string{"--socket", m.socket()}, args...)...)
}

// retryCtl repeats a cleatctl command until it succeeds.
func (m member) retryCtl(t *testing.T, args ...string) {
	t.Helper()
	for deadline := time.Now().Add(timeout); ; {
		output, err := m.ctlCommand(args...).CombinedOutput()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%v: %v: %s", args, err, output)
		}
	}
}

func (m member) clusterKey(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(m.dir, "data", "pki", "cluster.key"))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// runCleatd runs a subcommand of cleatd on the member's data directory.
func (m member) runCleatd(t *testing.T, args ...string) (output string, err error) {
	t.Helper()
	command := exec.Command(program(t), append(args, "--name=one", "--data-dir="+filepath.Join(m.dir, "data"))...)
	var out bytes.Buffer
	command.Stdout, command.Stderr = &out, &out
	err = command.Run()
	return out.String(), err
}

// peakMemory returns the largest resident memory of the process so far, in
// bytes.
func (p *process) peakMemory(t testing.TB) int64 {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(status)) {
		if fields := strings.Fields(line); len(fields) == 3 && fields[0] == "VmHWM:" {
			kib, err := strconv.ParseInt(fields[1], 10, 64)
			if err != nil {
				t.Fatal(err)
			}
			return kib << 10
		}
	}
	t.Fatal("/proc/PID/status has no VmHWM")
	return 0
}
