// SPDX-License-Identifier: Apache-2.0

// Package kubernetes runs a real kube-apiserver on three members of cleat:
//
//	client-go ──HTTPS──► kube-apiserver ──mutual TLS──► three cleatd
//
// The members are killed and restarted, and certificates replaced, while clients
// create, update, delete, list and watch objects. What the apiserver acknowledged must
// be there once, and watches must deliver each change once and in order.
//
// That control plane also runs the Helm chart, on a real kubelet
// (node_test.go), while its StatefulSet is scaled and upgraded, loses a volume, and
// is restored from a backup.
//
// The package is part of the module that builds kube-apiserver, because it needs
// Kubernetes' client. Run it with
//
//	make build peers node helm image minio && cd test/kubernetes && go test -v .
package kubernetes

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// timeout is how long a step may take. It is generous because test machines are
// loaded.
const timeout = 3 * time.Minute

// refusalTime is enough for a response of a member that would give one.
const refusalTime = 2 * time.Second

var rounds = flag.Int("rounds", 3, "how often to kill each member, and how often to restart all of them in turn")

// program returns the absolute path of a program that make built.
func program(t testing.TB, name, target string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join("..", "..", name))
	if err == nil {
		_, err = os.Stat(path)
	}
	if err != nil {
		t.Fatalf("%v: run make %s", err, target)
	}
	return path
}

// eventually repeats try until it succeeds, or until a process that it needs has exited.
func eventually(t testing.TB, what string, try func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	for {
		err := try(ctx)
		if err == nil {
			return
		}
		if errors.Is(err, errExited) {
			t.Fatalf("%s: %v", what, err)
		}
		select {
		case <-ctx.Done():
			t.Fatalf("%s: not within %v: %v", what, timeout, err)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// process is a running program. Its output goes to a file, which a failed test prints.
type process struct {
	*exec.Cmd
	exited chan struct{} // closed when the process has exited
}

func start(t testing.TB, logFile string, name string, args ...string) *process {
	t.Helper()
	log, err := os.OpenFile(logFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	p := &process{Cmd: exec.Command(name, args...), exited: make(chan struct{})}
	p.Stdout, p.Stderr = log, log
	// The process ends with the test, even if the test is killed.
	p.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = p.Wait() // ProcessState has the result
		close(p.exited)
	}()
	t.Cleanup(func() { p.end(syscall.SIGKILL) })
	return p
}

// end sends a signal and waits until the process has exited.
func (p *process) end(signal syscall.Signal) {
	_ = p.Process.Signal(signal) // fails if the process has exited already
	<-p.exited
}

var errExited = errors.New("a process has exited")

// running returns errExited if the process has exited.
func (p *process) running() error {
	select {
	case <-p.exited:
		return fmt.Errorf("%w: %s: %v", errExited, filepath.Base(p.Path), p.ProcessState)
	default:
		return nil
	}
}

// run runs a command that must succeed and returns its stdout.
func run(t testing.TB, name string, args ...string) string {
	t.Helper()
	out, err := exec.Command(name, args...).Output()
	if failed := new(exec.ExitError); errors.As(err, &failed) {
		err = fmt.Errorf("%w: %s", err, failed.Stderr)
	}
	if err != nil {
		t.Fatalf("%s %s: %v", filepath.Base(name), strings.Join(args, " "), err)
	}
	return string(out)
}

// freeAddress returns a loopback address with a free port, which programs keep over
// restarts.
func freeAddress(t testing.TB) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().String()
}

// tempDir returns a directory for the time of the test, with a path that is short
// enough for a Unix socket. A failed test prints the end of each log in it.
func tempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "cleat")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		logs, _ := filepath.Glob(dir + "/*.log") // the pattern is valid
		for _, name := range logs {
			if text, err := os.ReadFile(name); t.Failed() && err == nil {
				t.Logf("%s:\n%s", name, text[max(0, len(text)-8<<10):])
			}
		}
		_ = os.RemoveAll(dir)
	})
	return dir
}
