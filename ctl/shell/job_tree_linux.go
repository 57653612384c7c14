// SPDX-License-Identifier: Apache-2.0

package shell

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

const (
	// signalDelay bounds how much later than the job cleatctl acts on a signal that both
	// get, as from timeout(1) or systemd. A younger process may be the job's cleanup.
	signalDelay = 50 * time.Millisecond

	// clockTick is the unit of times in /proc.
	clockTick = 10 * time.Millisecond
)

// tree finds a job's processes in /proc.
//
// The process that has the tree is a subreaper: a descendant whose parent exits becomes
// its child, even if it has left the process group or the session. So as long as the job
// has any process, the subreaper has a child, and that child is listed until the subreaper
// itself reaps it. A listing without children therefore proves that the job is gone,
// although /proc cannot be read atomically.
type tree struct {
	// inherited are the children from before the job, such as the reader in "> >(tee log)".
	// They are never reaped, so their IDs are not reused.
	inherited map[int]bool

	command    int               // its process ID, if this process has started it
	terminated map[identity]bool // have been sent SIGTERM
	exits      chan os.Signal
}

// identity distinguishes a process from a later one with the same ID.
type identity struct {
	pid     int
	started uint64
}

func identityOf(p procfs.ProcStat) identity { return identity{p.PID, p.Starttime} }

// newTree makes this process a subreaper until close.
func newTree() (*tree, error) {
	if self, err := procfs.Self(); err != nil || self.PID != os.Getpid() {
		return nil, errors.New("/proc does not list this process")
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, fmt.Errorf("become a subreaper: %w", err)
	}
	t := &tree{inherited: map[int]bool{}, terminated: map[identity]bool{}, exits: make(chan os.Signal, 1)}
	for _, child := range listByParent()[os.Getpid()] {
		t.inherited[child.PID] = true
	}
	signal.Notify(t.exits, syscall.SIGCHLD)
	return t, nil
}

// start leaves the command in cleatctl's process group, and then moves the guard out of it.
func (t *tree) start(command *exec.Cmd) error {
	dieWithParent(command)
	if err := command.Start(); err != nil {
		return err
	}
	t.command = command.Process.Pid
	_, _ = unix.Setsid() // it fails only for the leader of a group, which the guard is not
	return nil
}

// terminate signals a parent before its children, so that a shell does not start its next
// command when the current one exits.
func (t *tree) terminate() {
	cutoff := ticksSinceBoot() - uint64(signalDelay/clockTick)
	children := listByParent()
	var visit func(procfs.ProcStat)
	visit = func(p procfs.ProcStat) {
		t.signalOnce(p)
		if p.Comm == GuardName { // a nested lock stops its own job, which would be signaled twice
			return
		}
		for _, child := range children[p.PID] {
			if child.Starttime < cutoff {
				visit(child)
			}
		}
	}
	for _, child := range children[os.Getpid()] {
		if !t.inherited[child.PID] && !t.terminated[identityOf(child)] {
			visit(child)
		}
	}
}

func (t *tree) signalOnce(p procfs.ProcStat) {
	if t.terminated[identityOf(p)] {
		return
	}
	t.terminated[identityOf(p)] = true
	// The process may have exited, or belong to another user. It is awaited anyway.
	_ = syscall.Kill(p.PID, syscall.SIGTERM)
	_ = syscall.Kill(p.PID, syscall.SIGCONT) // a stopped process does not handle signals
}

func (t *tree) kill() {
	children := listByParent()
	var visit func(parent int)
	visit = func(parent int) {
		for _, child := range children[parent] {
			if !t.inherited[child.PID] {
				_ = syscall.Kill(child.PID, syscall.SIGKILL) // as in signalOnce
				visit(child.PID)
			}
		}
	}
	visit(os.Getpid())
}

// sweep still lists an orphan that it reaps, because the listing may lack the children
// that the orphan has left.
func (t *tree) sweep() []string {
	var remaining []string
	for _, child := range listByParent()[os.Getpid()] {
		if t.inherited[child.PID] {
			continue
		}
		remaining = append(remaining, fmt.Sprintf("%s (process %d)", child.Comm, child.PID))
		if child.PID != t.command { // exec.Cmd waits for the command
			_, _ = syscall.Wait4(child.PID, nil, syscall.WNOHANG, nil) // the next sweep tries again
		}
	}
	return remaining
}

func (t *tree) childExited() <-chan os.Signal { return t.exits }

func (t *tree) close() {
	signal.Stop(t.exits)
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0) // setting it has succeeded
}

// listByParent returns the processes that are visible, by the ID of their parent.
func listByParent() map[int][]procfs.ProcStat {
	children := map[int][]procfs.ProcStat{}
	all, _ := procfs.AllProcs() // newTree has checked that /proc is mounted
	for _, p := range all {
		stat, err := p.Stat()
		if err != nil { // it has exited
			continue
		}
		children[stat.PPID] = append(children[stat.PPID], stat)
	}
	return children
}

func ticksSinceBoot() uint64 {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now) // every kernel that Go supports has it
	return uint64(time.Duration(now.Nano()) / clockTick)
}

// inForeground reports whether the keys of a terminal signal cleatctl's process group.
func inForeground() bool {
	terminal, err := os.Open("/dev/tty")
	if err != nil {
		return false
	}
	defer terminal.Close()
	foreground, err := unix.IoctlGetUint32(int(terminal.Fd()), unix.TIOCGPGRP)
	return err == nil && int(foreground) == unix.Getpgrp()
}
