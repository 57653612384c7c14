// SPDX-License-Identifier: Apache-2.0

// Package job runs the command that "cleatctl lock" protects, and stops it together with
// its descendants.
//
// Once a job is being stopped, Run returns only after all its processes have exited, so
// that the caller can hold the lock until then. A command that exits by itself may leave
// processes behind, such as a daemon that it has started.
//
// The job stays in cleatctl's process group. A group of its own would be easier to signal,
// but it could not read from the terminal, and a supervisor that kills cleatctl's group
// would miss it. Only Linux lets a process find all its descendants without a group. On
// other systems, the job is the command's own process.
package job

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

const (
	// sweepInterval is how often a job that is being stopped is searched for orphans.
	sweepInterval = 100 * time.Millisecond

	// patience is how long a job usually takes at most to exit after a signal.
	patience = 5 * time.Second
)

// Job is a command to run once. Run calls its functions.
type Job struct {
	Command *exec.Cmd

	Stop      <-chan struct{}        // closing it stops the job; nil: only a signal does
	Signaled  func(os.Signal)        // a signal to cleatctl stops the job
	Lingering func(running []string) // these processes have not exited some time after SIGTERM
}

// processes are those of one job.
type processes interface {
	// terminate sends SIGTERM to the command and its descendants. It spares those
	// that the job may have started to clean up. A later call sends SIGTERM to the ones that
	// have since lost their parent.
	terminate(command *os.Process)

	// sweep reaps the orphans that have exited, and describes the processes that remain.
	// If it returns none after the command was reaped, the job has no process left.
	sweep(command *os.Process) []string

	// childExited receives when sweep may have something to reap.
	childExited() <-chan os.Signal

	close()
}

// Signals returns the signals that ask cleatctl to stop. A SIGHUP that is ignored, as
// under nohup, stays so.
func Signals() []os.Signal {
	signals := []os.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	return signals
}

// Run starts the command and waits for it. It fails only if the command is not started;
// otherwise the result is in Command.ProcessState.
//
// The caller must catch Signals before and after Run, and cancel ctx on one. ctx only
// prevents the start: from then on, Run handles the signals.
func (j Job) Run(ctx context.Context) error {
	// The kernel signals the command when the thread that has started it exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	signals := make(chan os.Signal, len(Signals()))
	signal.Notify(signals, Signals()...)
	defer signal.Stop(signals)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	// A message to a closed pipe, as after Ctrl-C on "2>&1 | tee", must not kill cleatctl.
	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE)
	defer signal.Stop(brokenPipe)

	all := track(j.Command)
	defer all.close()
	if err := j.Command.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = j.Command.Wait() // ProcessState has the result
	}()
	if j.supervise(all, signals, exited) {
		j.stop(all, exited)
	}
	return nil
}

// supervise waits until the command has exited or is to be stopped. It reports whether the
// job's processes must be stopped.
func (j Job) supervise(all processes, signals chan os.Signal, exited <-chan struct{}) bool {
	var interrupted time.Time
	for {
		select {
		case <-j.Stop:
			return true
		case received := <-signals:
			if !mayBeTyped(received) {
				j.Signaled(received)
				return true
			}
			// The terminal has signaled the command too. It may clean up, or carry on.
			interrupted = time.Now()
		case <-all.childExited():
			all.sweep(j.Command.Process)
		case <-exited:
			// A signal to the whole group can make the command exit before the channel has
			// received it. Stop waits for the signals that are in flight.
			signal.Stop(signals)
			return len(signals) > 0 || wasAborted(j.Command.ProcessState, interrupted)
		}
	}
}

// stop terminates the job's processes, and waits for them however long they take.
func (j Job) stop(all processes, exited <-chan struct{}) {
	tick := time.NewTicker(sweepInterval)
	defer tick.Stop()
	overdue := time.After(patience)
	for {
		all.terminate(j.Command.Process)
		running := all.sweep(j.Command.Process)
		if exited == nil && len(running) == 0 {
			return
		}
		select {
		case <-exited:
			exited = nil
		case <-overdue:
			if len(running) > 0 {
				j.Lingering(running)
			}
		case <-tick.C:
		}
	}
}

// wasAborted distinguishes a command that a signal has killed or made exit from one that
// has carried on after Ctrl-C, and finished its work.
func wasAborted(state *os.ProcessState, interrupted time.Time) bool {
	if killed := state.ExitCode() == -1; killed {
		return true
	}
	if interrupted.IsZero() {
		return false
	}
	return !state.Success() || time.Since(interrupted) < patience
}

// mayBeTyped reports whether a signal can come from a key, such as Ctrl-C.
func mayBeTyped(received os.Signal) bool {
	return (received == syscall.SIGINT || received == syscall.SIGQUIT) && inForeground()
}

// commandOnly is a job whose descendants cannot be found.
type commandOnly struct{ terminated bool }

func (c *commandOnly) terminate(command *os.Process) {
	if c.terminated {
		return
	}
	c.terminated = true
	if runtime.GOOS == "windows" { // it has no signal that asks a process to exit
		_ = command.Kill() // it may have exited
		return
	}
	_ = command.Signal(syscall.SIGTERM) // it may have exited
}

func (*commandOnly) sweep(*os.Process) []string    { return nil }
func (*commandOnly) childExited() <-chan os.Signal { return nil }
func (*commandOnly) close()                        {}
