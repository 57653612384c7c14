// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// restartDelay is RestartSec of cleatd.service.
const restartDelay = 2 * time.Second

// service stands for a systemd unit with Restart=on-failure. Its output goes to NAME.log.
type service struct {
	life      *life
	name      string
	finalCode int // RestartPreventExitStatus

	mayExit atomic.Bool  // otherwise an exit that the test has not caused breaks a rule
	pid     atomic.Int64 // of the latest process

	signals chan syscall.Signal // asks the supervisor to stop
	stopped chan struct{}       // closed when the supervisor has returned
	code    int                 // of the last process; valid after stopped is closed
}

func (l *life) newService(name string, finalCode int) *service {
	s := &service{life: l, name: name, finalCode: finalCode, stopped: make(chan struct{})}
	close(s.stopped)
	l.t.Cleanup(s.kill)
	return s
}

// start runs a program, with the contexts of cleatctl in a directory of the service's name.
func (s *service) start(program string, args ...string) {
	log, err := os.OpenFile(s.life.path(s.name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	s.life.must(err)
	env := s.life.environment(s.name)
	s.signals, s.stopped = make(chan syscall.Signal), make(chan struct{})
	go func() {
		defer close(s.stopped)
		defer log.Close()
		for again := true; again; {
			command := exec.Command(program, args...)
			command.Stdout, command.Stderr, command.Env = log, log, env
			command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
			again = s.supervise(command)
		}
	}()
}

// supervise runs one process, and reports whether another one should follow.
func (s *service) supervise(command *exec.Cmd) (again bool) {
	fmt.Fprintf(command.Stdout, "=== %s start of %s\n", time.Now().Format(time.TimeOnly), command)
	if err := command.Start(); err != nil {
		s.life.violated(s.name, err)
		return false
	}
	s.pid.Store(int64(command.Process.Pid))
	exited := make(chan int)
	go func() {
		_ = command.Wait() // ProcessState has the result
		exited <- command.ProcessState.ExitCode()
	}()
	select {
	case signal := <-s.signals:
		_ = command.Process.Signal(signal) // it may have exited
		timeout := time.AfterFunc(patience, func() { _ = command.Process.Kill() })
		defer timeout.Stop()
		s.code = <-exited
		return false
	case s.code = <-exited:
	}
	s.life.logf("    %s has exited with code %d", s.name, s.code)
	if !s.mayExit.Load() {
		s.life.violated(s.name, fmt.Errorf("it has exited by itself, with code %d", s.code))
	}
	if s.code == 0 || s.code == s.finalCode {
		return false
	}
	select {
	case <-s.signals:
		return false
	case <-time.After(restartDelay):
		return true
	}
}

func (s *service) runs() bool {
	select {
	case <-s.stopped:
		return false
	default:
		return true
	}
}

// stop is systemctl stop.
func (s *service) stop() { s.stopBy(syscall.SIGTERM) }

// kill is a crash of the machine: nothing restarts the program.
func (s *service) kill() { s.stopBy(syscall.SIGKILL) }

func (s *service) stopBy(signal syscall.Signal) {
	select {
	case s.signals <- signal:
		<-s.stopped
	case <-s.stopped:
	}
}

// environment keeps a program away from the settings, contexts and proxies of the test's user.
func (l *life) environment(home string) []string {
	return []string{
		"PATH=" + filepath.Dir(l.cleatd()) + ":/usr/bin:/bin", // cleatctl undo --from runs cleatd
		"HOME=" + l.path("home", home), "XDG_CONFIG_HOME=" + l.path("home", home), "TMPDIR=" + l.path("tmp"),
	}
}

func (l *life) cleatd() string   { return testprocess.Program(l.t, "bin/cleatd") }
func (l *life) cleatctl() string { return testprocess.Program(l.t, "bin/cleatctl") }
func (l *life) previous() string { return testprocess.Program(l.t, ".build/versions/previous") }

// try runs a command with the contexts in a home directory, and returns its standard output.
func (l *life) try(home, program string, args ...string) (stdout, stderr string, err error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), patience)
	defer cancel()
	var out, messages bytes.Buffer
	command := exec.CommandContext(ctx, program, args...)
	command.Stdout, command.Stderr, command.Env = &out, &messages, l.environment(home)
	if err = command.Run(); err != nil {
		err = fmt.Errorf("%s: %w: %s%s", command, err, &out, &messages)
	}
	return out.String(), messages.String(), err
}

// run is try for a step of the manual, which must succeed at once. It is recorded in commands.log.
func (l *life) run(home, program string, args ...string) string {
	l.t.Helper()
	began := time.Now().Format(time.TimeOnly)
	stdout, stderr, failure := l.try(home, program, args...)
	log, err := os.OpenFile(l.path("commands.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	l.must(err)
	defer log.Close()
	fmt.Fprintf(log, "%s $ %s %s\n%s%s", began, filepath.Base(program), strings.Join(args, " "), stdout, stderr)
	l.must(failure)
	return stdout
}
