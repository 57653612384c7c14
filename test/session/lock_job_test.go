// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// worker is a script for a descendant of a locked command. It writes its process ID and the
// signals that it gets to files, and exits only when the test lets it.
type worker struct{ script string }

func newWorker(t *testing.T) worker {
	t.Helper()
	w := worker{filepath.Join(t.TempDir(), "worker")}
	const text = `#!/bin/sh
exec >/dev/null 2>&1
trap 'echo TERM >>"$0.signals"' TERM
trap '' INT HUP QUIT
echo $$ >"$0.pid"
while [ -e "$0" ]; do sleep 0.05; done
`
	if err := os.WriteFile(w.script, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return w
}

// command is for a shell.
func (w worker) command() string { return "sh " + w.script }

func (w worker) awaitFile(t *testing.T, suffix string) (text string) {
	t.Helper()
	testprocess.Eventually(t, "the worker writes "+suffix, func() error {
		content, err := os.ReadFile(w.script + suffix)
		text = strings.TrimSpace(string(content))
		if err == nil && text == "" {
			return errors.New("it is empty")
		}
		return err
	})
	return text
}

func (w worker) awaitStart(t *testing.T) int {
	t.Helper()
	pid, err := strconv.Atoi(w.awaitFile(t, ".pid"))
	if err != nil {
		t.Fatal(err)
	}
	return pid
}

func (w worker) letExit(t *testing.T) {
	t.Helper()
	if err := os.Remove(w.script); err != nil {
		t.Fatal(err)
	}
}

func (w worker) requireUntouched(t *testing.T, pid int) {
	t.Helper()
	signals, _ := os.ReadFile(w.script + ".signals") // it should not exist
	if err := syscall.Kill(pid, 0); err != nil || len(signals) > 0 {
		t.Errorf("the worker: %v, signals %q", err, signals)
	}
}

// requireHeldUntilExit checks that the worker gets SIGTERM, and that the lock is held until
// the worker exits.
func requireHeldUntilExit(t *testing.T, c *cli, holder *testprocess.Process, w worker) {
	t.Helper()
	w.awaitFile(t, ".signals")
	if got := c.output(t, "lock", "name", "--timeout", "300ms", "--", "echo", "ran"); got != "(1)" {
		t.Errorf("a second holder beside the worker: %s", got)
	}
	w.letExit(t)
	holder.Wait()
	if got := c.output(t, "lock", "name", "--timeout", "0", "--", "echo", "ran"); got != "ran\n(0)" {
		t.Errorf("the next holder: %s", got)
	}
}

func TestLock_IsHeldUntilTheDescendantsHaveExited(t *testing.T) {
	t.Parallel()
	ours := cleatctlAtCleatd(t)
	for _, each := range []struct {
		name, script string
		signal       syscall.Signal
		toGroup      bool
	}{
		{"SIGTERM", "%s && true", syscall.SIGTERM, false},
		{"SIGHUP", "%s && true", syscall.SIGHUP, false},
		{"SIGINT without a terminal", "%s && true", syscall.SIGINT, false},
		{"an orphan in its own session", "(setsid %s &); sleep 600", syscall.SIGTERM, false},
		{
			"a child that is started after the signal",
			`trap '%s & until [ "$(cat $0.pid)" = $! ]; do :; done; exit' TERM; echo $$ >$0.pid; while :; do sleep 0.05; done`,
			syscall.SIGTERM, false,
		},
		{"a signal to the group", "trap 'exit 0' TERM; setsid %s & wait", syscall.SIGTERM, true},
	} {
		if each.signal == syscall.SIGHUP && signal.Ignored(syscall.SIGHUP) { // as under nohup, which cleatctl inherits
			continue
		}
		t.Run(each.name, func(t *testing.T) {
			w := newWorker(t)
			script := fmt.Sprintf(each.script, w.command())
			command := exec.Command(ours.path, "--endpoints="+ours.endpoint, "lock", "name", "--", "sh", "-c", script, w.script)
			command.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
			holder := testprocess.Start(t, command)
			w.awaitStart(t)
			target := holder.PID()
			if each.toGroup {
				target = -target
			}
			if err := syscall.Kill(target, each.signal); err != nil {
				t.Fatal(err)
			}
			requireHeldUntilExit(t, ours, holder, w)
		})
	}
}

func TestLock_LeavesTheDaemonOfAJobThatExits(t *testing.T) {
	t.Parallel()
	ours, w := cleatctlAtCleatd(t), newWorker(t)
	if got := ours.output(t, "lock", "name", "--", "sh", "-c", w.command()+" &"); got != "(0)" {
		t.Fatal(got)
	}
	ours.awaitKeys(t, 0)
	w.requireUntouched(t, w.awaitStart(t))
}

// Neither a child from before the job nor a SIGHUP under nohup concerns the job.
func TestLock_SparesWhatItHasInherited(t *testing.T) {
	t.Parallel()
	ours, inherited, w := cleatctlAtCleatd(t), newWorker(t), newWorker(t)
	holder := testprocess.Start(t, exec.Command("sh", "-c", inherited.command()+` & exec nohup "$@"`, "sh",
		ours.path, "--endpoints="+ours.endpoint, "lock", "name", "--", "sh", w.script))
	pid := inherited.awaitStart(t)
	w.awaitStart(t)
	holder.Signal(t, syscall.SIGHUP)
	holder.Signal(t, syscall.SIGTERM)
	requireHeldUntilExit(t, ours, holder, w)
	inherited.requireUntouched(t, pid)
	if strings.Contains(holder.String(), "hangup") {
		t.Errorf("SIGHUP was not ignored: %s", holder)
	}
}

func TestLock_ReapsOrphans(t *testing.T) {
	t.Parallel()
	ours, w := cleatctlAtCleatd(t), newWorker(t)
	ours.start(t, "lock", "name", "--", "sh", "-c", "("+w.command()+" &); sleep 600")
	pid := w.awaitStart(t)
	w.letExit(t)
	awaitGone(t, pid)
}

// awaitGone waits until a process has exited and is reaped.
func awaitGone(t *testing.T, pid int) {
	t.Helper()
	testprocess.Eventually(t, "the process is gone", func() error {
		if syscall.Kill(pid, 0) == nil {
			return errors.New("it exists")
		}
		return nil
	})
}

// The worker ignores SIGTERM, has lost its parent, and has left the process group.
func TestLock_KillsTheJobBeforeTheNextHolderStarts(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(holder, guard int, cut func()) error{
		"cleatctl is killed":    func(holder, _ int, _ func()) error { return syscall.Kill(holder, syscall.SIGKILL) },
		"its group is killed":   func(holder, _ int, _ func()) error { return syscall.Kill(-holder, syscall.SIGKILL) },
		"cleatctl is suspended": func(holder, _ int, _ func()) error { return syscall.Kill(holder, syscall.SIGSTOP) },
		"the guard is killed":   func(_, guard int, _ func()) error { return syscall.Kill(guard, syscall.SIGKILL) },
		"cleatctl is cut off":   func(_, _ int, cut func()) error { cut(); return nil },
		"it is cut off while it stops the job": func(holder, _ int, cut func()) error {
			defer cut()
			return syscall.Kill(holder, syscall.SIGTERM)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ours, w := cleatctlAtCleatd(t), newWorker(t)
			endpoint, cut := linkTo(t, strings.TrimPrefix(ours.endpoint, "unix://"))
			script := "echo $PPID >$0.guard; (setsid " + w.command() + " &); exec sleep 600"
			command := exec.Command(ours.path, "--endpoints="+endpoint,
				"lock", "name", "--", "sh", "-c", script, w.script)
			command.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
			holder := testprocess.Start(t, command)
			pid := w.awaitStart(t)
			guard, err := strconv.Atoi(w.awaitFile(t, ".guard"))
			if err == nil {
				err = fault(holder.PID(), guard, cut)
			}
			if err != nil {
				t.Fatal(err)
			}
			next := fmt.Sprintf("kill -0 %d 2>/dev/null || echo alone", pid)
			if got := ours.output(t, "lock", "name", "--", "sh", "-c", next); got != "alone\n(0)" {
				t.Errorf("the next holder: %s", got)
			}
			_ = command.Process.Signal(syscall.SIGCONT) // it may have exited
			if code := holder.Wait(); code == 0 {
				t.Errorf("the holder has succeeded: %s", holder)
			}
		})
	}
}

func TestLock_ExtendsTheDeadlineOfItsJob(t *testing.T) {
	t.Parallel()
	ours := cleatctlAtCleatd(t)
	// The job outlasts a lease that is granted after its own, with the same TTL.
	const script = `lease=$("$@" lease grant 5 | cut -d' ' -f2)
until "$@" lease timetolive $lease | grep -q expired; do sleep 0.2; done; echo finished`
	got := ours.output(t, "lock", "name", "--ttl", "5", "--", "sh", "-c", script,
		"sh", ours.path, "--endpoints="+ours.endpoint)
	if got != "finished\n(0)" {
		t.Error(got)
	}
}

func TestLock_PassesOnDescriptorsAndBinaryArguments(t *testing.T) {
	t.Parallel()
	ours := cleatctlAtCleatd(t)
	out, err := exec.Command("sh", "-c", `exec "$@" 3>&1`, "sh", ours.path, "--endpoints="+ours.endpoint,
		"lock", "name", "--", "sh", "-c", `printf %s "$0" >&3`, "\xff").Output()
	if err != nil || string(out) != "\xff" {
		t.Errorf("got %q, %v", out, err)
	}
}

// The command can read from the terminal, and decides what Ctrl-C means.
func TestLock_LeavesTheTerminalToTheCommand(t *testing.T) {
	t.Parallel()
	ours, w := cleatctlAtCleatd(t), newWorker(t)
	keys := openTerminal(t)
	script := w.command() + ` & trap 'echo caught' INT; echo ready; until read line </dev/tty; do :; done; echo "read $line"; exit 1`
	command := exec.Command(ours.path, "--endpoints="+ours.endpoint, "lock", "name", "--", "sh", "-c", script)
	command.Stdin, command.SysProcAttr = keys.input, &syscall.SysProcAttr{Setsid: true, Setctty: true}
	holder := testprocess.Start(t, command)
	pid := w.awaitStart(t)
	holder.Await(t, "ready", 1)
	typeKeys := func(text string) {
		if _, err := io.WriteString(keys, text); err != nil {
			t.Fatal(err)
		}
	}
	typeKeys("\x03")
	holder.Await(t, "caught", 1)
	ours.awaitKeys(t, 1)
	w.requireUntouched(t, pid)
	typeKeys("on\n")
	holder.Await(t, "read on", 1)
	requireHeldUntilExit(t, ours, holder, w)
}

func TestLock_StopsTheJobWhenItsKeyIsDeleted(t *testing.T) {
	t.Parallel()
	ours, w := cleatctlAtCleatd(t), newWorker(t)
	holder := ours.start(t, "lock", "name", "--ttl", "1h", "--", "sh", "-c", w.command()+" && true")
	pid := w.awaitStart(t)
	ours.output(t, "del", "name/", "--prefix")
	awaitGone(t, pid)
	if code := holder.Wait(); code != 1 || !strings.Contains(holder.stderr.String(), "was lost") {
		t.Errorf("exit code %d, stderr %s", code, holder.stderr)
	}
}

func TestLock_GivesUpWhenItIsCutOff(t *testing.T) {
	t.Parallel()
	ours, w := cleatctlAtCleatd(t), newWorker(t)
	endpoint, cut := linkTo(t, strings.TrimPrefix(ours.endpoint, "unix://"))
	remote := newCLI(t, cleatctl, endpoint)
	holder := remote.start(t, "lock", "name", "--ttl", "5", "--", "sh", w.script)
	pid := w.awaitStart(t)
	waiter := remote.start(t, "lock", "name", "--ttl", "5", "--timeout", "1h", "--command-timeout", "1s", "--", "true")
	ours.awaitKeys(t, 2)
	cut()
	waiter.Signal(t, syscall.SIGTERM)
	awaitGone(t, pid)
	if code := holder.Wait(); code != 1 || !strings.Contains(holder.stderr.String(), "not confirmed a renewal") {
		t.Errorf("the holder: exit code %d, stderr %s", code, holder.stderr)
	}
	if code := waiter.Wait(); code != 1 {
		t.Errorf("the waiter: exit code %d, stderr %s", code, waiter.stderr)
	}
}

// linkTo relays a new socket to another one, until cut closes it and its connections.
func linkTo(t *testing.T, socket string) (endpoint string, cut func()) {
	t.Helper()
	path := filepath.Join(testprocess.TempDir(t), "link")
	listener, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	var relays sync.WaitGroup
	relays.Go(func() {
		for {
			from, err := listener.Accept()
			if err != nil {
				return
			}
			defer from.Close()
			to, err := net.Dial("unix", socket)
			if err != nil {
				return
			}
			defer to.Close()
			relays.Go(func() { _, _ = io.Copy(to, from) })
			relays.Go(func() { _, _ = io.Copy(from, to) })
		}
	})
	cut = func() {
		_ = listener.Close()
		relays.Wait()
	}
	t.Cleanup(cut)
	return "unix://" + path, cut
}

func TestLock_WarnsOfAFlagAfterTheCommand(t *testing.T) {
	t.Parallel()
	ours := cleatctlAtCleatd(t)
	for line, want := range map[string]struct {
		printed string
		warned  bool
	}{
		"lock name echo --json x":    {"x\n", true},
		"lock name --json echo x":    {"x\n", false},
		"lock name -- echo --json x": {"--json x\n", false},
	} {
		p := ours.start(t, strings.Fields(line)...)
		code := p.Wait()
		warned := strings.Contains(p.stderr.String(), "put -- before echo")
		if code != 0 || p.stdout.String() != want.printed || warned != want.warned {
			t.Errorf("%s: exit code %d, stdout %q, stderr %q", line, code, p.stdout, p.stderr)
		}
	}
}

func TestElect_HasATTLAndNoticesALoss(t *testing.T) {
	t.Parallel()
	ours := cleatctlAtCleatd(t)
	leader := ours.start(t, "elect", "name", "one", "--ttl", "1h")
	leader.awaitOutput(t, "one\n")
	lease := strings.TrimPrefix(strings.Fields(leader.stdout.String())[0], "name/")
	if got := ours.output(t, "lease", "timetolive", lease); !strings.Contains(got, "TTL(3600s)") {
		t.Error(got)
	}
	ours.output(t, "lease", "revoke", lease)
	if code := leader.Wait(); code != 1 || !strings.Contains(leader.stderr.String(), "was lost") {
		t.Errorf("exit code %d, stderr %s", code, leader.stderr)
	}
}

func TestLock_SparesTheCleanupOfANestedJob(t *testing.T) {
	t.Parallel()
	ours, cleanup := cleatctlAtCleatd(t), newWorker(t)
	script := "trap '" + cleanup.command() + "; exit' TERM; echo ready; while :; do sleep 0.05; done"
	outer := ours.start(t, "lock", "outer", "--", ours.path, "--endpoints="+ours.endpoint, "lock", "name", "--", "sh", "-c", script)
	outer.awaitOutput(t, "ready")
	outer.Signal(t, syscall.SIGTERM)
	pid := cleanup.awaitStart(t)
	if got := ours.output(t, "lock", "outer", "--timeout", "300ms", "--", "true"); got != "(1)" {
		t.Errorf("a second holder beside the cleanup: %s", got)
	}
	cleanup.requireUntouched(t, pid)
	cleanup.letExit(t)
	outer.Wait()
}
