// SPDX-License-Identifier: Apache-2.0

//go:build linux

package members

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/cleatd/cleat/ctl/cmdline"
)

// A shutdown kills cleatctl maintain and its command, which then looks like one that has failed.
// This file tells the two apart: it survives the signals, and it asks systemd.

var errInterrupted = errors.New("interrupted: the command has not run")

// signals catches the signals that ask cleatctl to stop, so that it can still report to its member.
// Only one goroutine may use it.
type signals struct {
	caught  []os.Signal
	pending chan os.Signal

	terminated bool // cleatctl or the command has had a signal that a shutdown sends
}

func catchSignals() *signals {
	s := &signals{caught: []os.Signal{syscall.SIGINT, syscall.SIGTERM}, pending: make(chan os.Signal, 4)}
	if !signal.Ignored(syscall.SIGHUP) { // as under nohup
		s.caught = append(s.caught, syscall.SIGHUP)
	}
	signal.Notify(s.pending, s.caught...)
	return s
}

func (s *signals) release() { signal.Stop(s.pending) }

// notify returns a context that a signal cancels. The signal also stays pending.
func (s *signals) notify(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := signal.NotifyContext(ctx, s.caught...)
	if len(s.pending) > 0 {
		cancel()
	}
	return ctx, cancel
}

// run runs the command unless a signal is pending, and waits for it whatever signals arrive. It
// passes them on, except SIGINT: a terminal sends that to the command too.
func (s *signals) run(cmd *exec.Cmd) error {
	if len(s.pending) > 0 {
		return errInterrupted
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start the command: %w", err)
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	for {
		select {
		case got := <-s.pending:
			if got != syscall.SIGINT {
				s.terminated = true
				_ = cmd.Process.Signal(got) // it may have exited
			}
		case err := <-exited:
			if !errors.As(err, new(*exec.ExitError)) {
				return err
			}
			switch cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() {
			case syscall.SIGTERM, syscall.SIGHUP, syscall.SIGKILL:
				s.terminated = true
			}
			return cmdline.ChildFailed{Command: cmd.Args[0], State: cmd.ProcessState}
		}
	}
}

// systemdShutsDown reports whether systemd is shutting the machine down, or systemd-logind delays
// that for an inhibitor lock. It asks in the order in which a shutdown passes these stages. A
// systemctl that exists and gives no response counts as a yes.
func systemdShutsDown(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	// Without a bus or logind, there is no such delay.
	preparing, _ := exec.CommandContext(ctx, "busctl", "get-property", "org.freedesktop.login1",
		"/org/freedesktop/login1", "org.freedesktop.login1.Manager", "PreparingForShutdown").Output()
	if strings.TrimSpace(string(preparing)) == "b true" {
		return true
	}
	out, err := exec.CommandContext(ctx, "systemctl", "is-system-running").Output()
	if errors.Is(err, exec.ErrNotFound) {
		return false
	}
	state := strings.TrimSpace(string(out)) // the exit code is 0 only for "running"
	return state == "stopping" || state == ""
}
