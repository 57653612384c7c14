// SPDX-License-Identifier: Apache-2.0

//go:build integration

package faults

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testnetwork"
)

// member is one position in the cluster: a network namespace, a disk, a clock,
// and the process that runs there.
type member struct {
	t          *testing.T
	index      int
	namespace  string // its network namespace
	program    string
	base       string // prefix of the paths of its files
	generation int    // number of earlier machines at this position
	process    *process
	client     *clientv3.Client // for the test, not for the clients
	id         uint64
}

// process is one run of a member's cleatd.
type process struct {
	cmd    *exec.Cmd
	exited chan struct{} // closed when the process has exited
}

// diskBytes is the size of a member's disk, a tmpfs that takes memory only for
// what is used.
const diskBytes = 2 << 30

// reserveBytes is the free disk space below which a member refuses writes.
const reserveBytes = 32 << 20

func newMember(t *testing.T, dir string, place int, space, program string) *member {
	t.Helper()
	m := &member{t: t, index: place, namespace: space, program: program, base: filepath.Join(dir, fmt.Sprint("m", place+1))}
	if err := os.Mkdir(m.disk(), 0o700); err != nil {
		t.Fatal(err)
	}
	m.mount("", diskBytes)
	t.Cleanup(func() {
		if t.Failed() {
			m.saveDisk()
		}
		_ = syscall.Unmount(m.disk(), syscall.MNT_DETACH)
	})
	m.setClock(0)
	m.client = newClient(t, m.clientSocket())
	return m
}

// saveDisk copies the disk of a failed test before it is unmounted.
func (m *member) saveDisk() {
	if output, err := exec.Command("cp", "-r", m.disk(), m.base+".kept").CombinedOutput(); err != nil {
		m.t.Logf("keep %s: %v: %s", m.disk(), err, output)
	}
}

func (m *member) disk() string { return m.base }

// socket is the path on which the current machine listens. clientSocket is a link
// to it that clients use. It is missing from a removal until the next machine starts.
func (m *member) socket() string       { return fmt.Sprint(m.base, "-", m.generation, ".sock") }
func (m *member) clientSocket() string { return m.base + ".sock" }

func (m *member) mount(how string, bytes int64) {
	m.t.Helper()
	flags := uintptr(0)
	if how == "remount" {
		flags = syscall.MS_REMOUNT
	}
	if err := syscall.Mount("none", m.disk(), "tmpfs", flags, fmt.Sprintf("size=%d", bytes)); err != nil {
		m.t.Fatalf("mount a tmpfs of %d bytes: %v", bytes, err)
	}
}

// setFreeSpace shrinks the disk until only so many bytes are free.
func (m *member) setFreeSpace(free int64) {
	m.t.Helper()
	for attempt := 1; ; attempt++ {
		var st syscall.Statfs_t
		if err := syscall.Statfs(m.disk(), &st); err != nil {
			m.t.Fatal(err)
		}
		size := int64(st.Blocks-st.Bfree)*st.Bsize + free
		err := syscall.Mount("none", m.disk(), "tmpfs", syscall.MS_REMOUNT, fmt.Sprintf("size=%d", size))
		if err == nil {
			return
		}
		if !errors.Is(err, syscall.EINVAL) || attempt == 100_000 { // EINVAL: the member has written meanwhile
			m.t.Fatalf("shrink a tmpfs to %d bytes: %v", size, err)
		}
	}
}

// setClock shifts the member's wall clock by whole seconds.
func (m *member) setClock(shift time.Duration) {
	m.t.Helper()
	f, err := os.OpenFile(m.base+".clock", os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		m.t.Fatal(err)
	}
	defer f.Close()
	seconds := int64(shift / time.Second)
	if _, err := f.Write(binary.NativeEndian.AppendUint64(nil, uint64(seconds))); err != nil {
		m.t.Fatal(err)
	}
}

// launch starts cleatd and does not wait for it. ip executes the program in its
// own process, so that signals reach it. Every third member uses boltdb for its
// log.
func (m *member) launch() {
	m.t.Helper()
	log, err := os.OpenFile(m.base+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		m.t.Fatal(err)
	}
	defer log.Close()
	p, address := &process{exited: make(chan struct{})}, testnetwork.Address(m.index)
	p.cmd = exec.Command("ip", "netns", "exec", m.namespace, m.program,
		fmt.Sprint("--name=m", m.index+1), "--data-dir="+filepath.Join(m.disk(), "data"), "--socket="+m.socket(),
		"--advertise="+address, "--listen-peer="+address+":2380", "--listen-client=127.0.0.1:2379",
		fmt.Sprint("--reserve-bytes=", reserveBytes), "--watch-progress-interval=1s",
		"--raft-log="+[]string{"wal", "wal", "boltdb"}[m.index%3])
	p.cmd.Env = append(os.Environ(), "CLEAT_FAULT_CLOCK="+m.base+".clock")
	p.cmd.Stdout, p.cmd.Stderr = log, log
	// cleatd ends with the test, even if the test is killed.
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := p.cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	go func() {
		_ = p.cmd.Wait() // ProcessState has the result
		close(p.exited)
	}()
	m.process = p
	m.t.Cleanup(p.kill)
}

// kill sends SIGKILL and waits until the process has exited.
func (p *process) kill() {
	_ = p.cmd.Process.Kill() // fails if the process has exited already
	<-p.exited
}

func (p *process) signal(t testing.TB, s syscall.Signal) {
	t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) { // another fault may have killed it
		t.Errorf("signal %v: %v", s, err)
	}
}

// awaitExit waits until the process exits by itself, and returns its exit code.
func (m *member) awaitExit() int {
	m.t.Helper()
	select {
	case <-m.process.exited:
	case <-time.After(timeout):
		m.t.Fatalf("member %d does not exit; its log:\n%s", m.index+1, m.logTail())
	}
	return m.process.cmd.ProcessState.ExitCode()
}

// logTail returns the last lines of the member's log.
func (m *member) logTail() string {
	text, err := os.ReadFile(m.base + ".log")
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.Join(lines[max(0, len(lines)-15):], "\n")
}

// attachClients links clientSocket to the current machine; detachClients
// removes the link.
func (m *member) attachClients() {
	m.t.Helper()
	if err := os.Symlink(filepath.Base(m.socket()), m.clientSocket()); err != nil {
		m.t.Fatal(err)
	}
}

func (m *member) detachClients() {
	m.t.Helper()
	if err := os.Remove(m.clientSocket()); err != nil {
		m.t.Fatal(err)
	}
}

// ctl runs cleatctl on the member's socket.
func (m *member) ctl(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), timeout)
	defer cancel()
	c := exec.CommandContext(ctx, program(m.t, "bin", "cleatctl"), append([]string{"--socket", m.socket()}, args...)...)
	output, err := c.Output()
	if exit, ok := err.(*exec.ExitError); ok {
		err = fmt.Errorf("cleatctl %s: %w: %s", args[0], err, exit.Stderr)
	}
	return string(output), err
}

// newClient returns a client that reconnects fast to a restarted member.
func newClient(t testing.TB, socket string) *clientv3.Client {
	t.Helper()
	soon := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.5, Jitter: 0.2, MaxDelay: 500 * time.Millisecond}
	c, err := clientv3.New(clientv3.Config{
		Endpoints: []string{"unix://" + socket}, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{Backoff: soon, MinConnectTimeout: time.Second})},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}
