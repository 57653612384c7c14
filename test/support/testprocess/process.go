// SPDX-License-Identifier: Apache-2.0

// Package testprocess runs built programs for the tests below test/. It finds a
// program, gives it an address and a directory, collects what it prints, waits for
// what it does, and stops it with the test. Package testcluster builds members and
// clusters on it.
package testprocess

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sync"
	"syscall"
	"testing"
	"time"
)

// Timeout is how long a test waits for anything before it fails. Only a loaded
// machine needs that long.
const Timeout = 2 * time.Minute

// Process is a program that a test has started.
type Process struct {
	command *exec.Cmd
	output  Output
	exited  chan struct{} // closed when the program has exited
}

// Start runs a command until the test ends. Streams that the command does not set
// are collected, and shown if the test fails. If the test's own process dies, the program
// gets SIGTERM, unless the command sets another Pdeathsig.
func Start(t testing.TB, command *exec.Cmd) *Process {
	t.Helper()
	p := &Process{command: command, exited: make(chan struct{})}
	if command.Stdout == nil {
		command.Stdout = &p.output
	}
	if command.Stderr == nil {
		command.Stderr = &p.output
	}
	if command.SysProcAttr == nil {
		command.SysProcAttr = new(syscall.SysProcAttr)
	}
	if command.SysProcAttr.Pdeathsig == 0 {
		command.SysProcAttr.Pdeathsig = syscall.SIGTERM
	}
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = command.Wait() // ProcessState has the result
		close(p.exited)
	}()
	t.Cleanup(func() {
		p.Stop()
		if t.Failed() {
			t.Logf("%s: %v; it printed:\n%s", filepath.Base(command.Path), command.ProcessState, p)
		}
	})
	return p
}

// String returns what the program has printed so far.
func (p *Process) String() string { return p.output.String() }

// Await waits until a pattern matches the output n times, and returns the last of
// these matches with its groups. It fails the test as soon as the program exits
// without them.
func (p *Process) Await(t testing.TB, pattern string, n int) (match []string) {
	t.Helper()
	expression := regexp.MustCompile(pattern)
	Eventually(t, fmt.Sprintf("%s prints %q (%d times)", filepath.Base(p.command.Path), pattern, n), func() error {
		exited := p.HasExited() // before the output is read, which is complete then
		if found := expression.FindAllStringSubmatch(p.String(), n); len(found) == n {
			match = found[n-1]
			return nil
		}
		if exited {
			t.Fatalf("%s: %v before it printed %q (%d times)", p.command.Path, p.command.ProcessState, pattern, n)
		}
		return fmt.Errorf("it printed:\n%s", p)
	})
	return match
}

// Exited returns a channel that is closed when the program has exited and its output is
// complete.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// HasExited reports whether the program has exited.
func (p *Process) HasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// PID returns the program's process ID.
func (p *Process) PID() int { return p.command.Process.Pid }

// Signal sends a signal. A program that has exited is no error.
func (p *Process) Signal(t testing.TB, signal os.Signal) {
	t.Helper()
	if err := p.command.Process.Signal(signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
		t.Fatalf("%s: %v: %v", p.command.Path, signal, err)
	}
}

// Wait waits until the program has exited, and returns its exit code, or -1 if a signal
// has terminated it.
func (p *Process) Wait() int {
	<-p.exited
	return p.command.ProcessState.ExitCode()
}

// AwaitExit is Wait for a program that may hang: it fails the test after Timeout.
func (p *Process) AwaitExit(t testing.TB) int {
	t.Helper()
	select {
	case <-p.exited:
	case <-time.After(Timeout):
		t.Fatalf("%s does not exit within %v", p.command.Path, Timeout)
	}
	return p.Wait()
}

// Kill sends SIGKILL and waits until the program has exited. It may be called again.
func (p *Process) Kill() {
	_ = p.command.Process.Kill() // it may have exited
	<-p.exited
}

// Stop terminates the program with SIGTERM, or with SIGKILL if it does not react, and
// returns its exit code. It may be called again.
func (p *Process) Stop() int {
	_ = p.command.Process.Signal(syscall.SIGTERM) // it may have exited
	select {
	case <-p.exited:
	case <-time.After(Timeout):
		_ = p.command.Process.Kill() // likewise
	}
	return p.Wait()
}

// Output collects what a program prints. It may be read while the program runs.
type Output struct {
	mu   sync.Mutex
	text bytes.Buffer // under mu
}

// Write appends to the output.
func (o *Output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

// String returns the output so far.
func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// Eventually calls try until it succeeds, and fails the test with its last error
// if it does not within Timeout.
func Eventually(t testing.TB, what string, try func() error) {
	t.Helper()
	deadline := time.Now().Add(Timeout)
	for {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: not within %v: %v", what, Timeout, err)
		}
		<-time.After(20 * time.Millisecond)
	}
}
