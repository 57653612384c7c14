// SPDX-License-Identifier: Apache-2.0

package shell

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Guard is the main function of the guard's process, whose standard input is the connection to
// cleatctl. Any other descriptor might replace one that the job is meant to inherit.
func Guard() error {
	// A supervisor may signal every process of a service. cleatctl decides what that means.
	signal.Notify(make(chan os.Signal, 1), JobSignals()...)
	_ = os.WriteFile("/proc/self/comm", []byte(GuardName), 0) // the name "exe" is not cleatctl's either
	all, err := newTree()
	if err != nil {
		return err
	}
	defer all.close()
	runGuard(interruptible(0), all, nil, os.Stdout, os.Stderr)
	return nil
}

// startGuard returns the connection to a new guard, and a function that waits for its exit. Unless
// the guard has reported that it is done, that function also kills what is left of the job.
func (j Job) startGuard() (connection io.ReadWriteCloser, wait func(done bool), err error) {
	// A program that calls ctl.Main with streams of its own is not cleatctl, and may have other children.
	if j.Stdout != os.Stdout {
		return j.startInProcess()
	}
	orphans, err := newTree()
	if err != nil {
		return j.startInProcess()
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		orphans.close()
		return nil, nil, fmt.Errorf("connect to %s: %w", GuardName, err)
	}
	ours, theirs := interruptible(pair[0]), os.NewFile(uintptr(pair[1]), "socket")
	defer theirs.Close()
	// That path is this executable even after an upgrade has replaced the file.
	guard := &exec.Cmd{
		Path: "/proc/self/exe", Args: []string{GuardName}, Env: j.Env,
		Stdin: theirs, Stdout: j.Stdout, Stderr: j.Stderr,
	}
	if err := guard.Start(); err != nil {
		orphans.close()
		_ = ours.Close() // nothing was written
		return nil, nil, fmt.Errorf("start %s: %w", GuardName, err)
	}
	return ours, func(done bool) {
		defer orphans.close()
		_ = guard.Wait() // its reports have the result
		for !done {
			orphans.kill()
			done = len(orphans.sweep()) == 0
			time.Sleep(clockTick) // the killed processes need a moment to exit
		}
	}, nil
}

// interruptible returns a socket whose Close interrupts a read. The descriptor must be blocking so far:
// the runtime polls a non-blocking standard input itself, and cannot poll one descriptor twice.
func interruptible(fd int) *os.File {
	_ = unix.SetNonblock(fd, true) // it fails only for a closed descriptor, as the first read then does
	return os.NewFile(uintptr(fd), "socket")
}

// dieWithParent is the last resort if no process is left to stop the job.
func dieWithParent(command *exec.Cmd) {
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

// acceptPendingSignals handles the signals that the kernel still holds for this process, because the
// thread that it has woken for them has not run yet. A thread that unblocks a signal takes it at once.
func acceptPendingSignals() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var blocked, before unix.Sigset_t
	for _, each := range JobSignals() {
		blocked.Val[0] |= 1 << (each.(syscall.Signal) - 1)
	}
	_ = unix.PthreadSigmask(unix.SIG_BLOCK, &blocked, &before) // both fail only for invalid arguments
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil)
}

// sharedClock is a monotonic clock that all processes of the machine read alike.
func sharedClock() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // every kernel has it
	return time.Duration(now.Nano())
}
